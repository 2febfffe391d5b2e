//! Reads the endpoint, the region and the source of credentials like the AWS CLI: from `AWS_*` variables, or else from a profile.

use std::{
    io,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{Arc, Once},
};

use hyper::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, pem::PemObject},
};

use super::{
    credentials::{Credentials, Provider},
    http::permanent,
    profile::{Fields, Profile, UNSUPPORTED_SOURCES},
};
use crate::{store::Variables, trust::client_config};

/// The addresses of the agents of ECS and of EKS Pod Identity.
const CONTAINER_HOSTS: [&str; 4] =
    ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]", "localhost"];

/// With other tools, these change where the data goes or how it is encrypted.
const UNSUPPORTED_VARIABLES: [&str; 3] =
    ["AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "AWS_SSE_CUSTOMER_KEY", "AWS_SSE_CUSTOMER_KEY_BASE64"];

pub(super) struct Settings<'a> {
    variables: Variables<'a>,
    profile: Fields,
}

impl<'a> Settings<'a> {
    pub(super) fn new(variables: Variables<'a>) -> io::Result<Self> {
        let mut settings = Self { variables, profile: Fields::new() };
        settings.profile = match (settings.selected_profile().find()?, settings.profile_name()) {
            // Without the endpoint of the intended profile, the data would go to Amazon.
            (None, Some(name)) if name != "default" => {
                return Err(permanent(format!("the AWS profile {name} does not exist")));
            }
            (fields, _) => fields.unwrap_or_default(),
        };
        Ok(settings)
    }

    pub(super) fn region(&self) -> io::Result<String> {
        let region =
            self.variable("AWS_REGION").or_else(|| self.get("AWS_DEFAULT_REGION", "region"));
        let region = region.unwrap_or_else(|| "us-east-1".to_owned());
        Some(region).filter(|it| is_region(it)).ok_or_else(|| permanent("AWS_REGION is invalid"))
    }

    /// The URL of a service, without a slash at the end; `None` for that of Amazon.
    pub(super) fn endpoint(&self, service: &str) -> io::Result<Option<String>> {
        for name in [&*format!("AWS_ENDPOINT_URL_{service}"), "AWS_ENDPOINT_URL"] {
            if let Some(url) = self.variable(name) {
                return checked_url(name, &url).map(Some);
            }
        }
        let services = self.profile.get("services");
        let services = services.map(|name| self.selected_profile().services(name)).transpose()?;
        let field = format!("{}.endpoint_url", service.to_ascii_lowercase());
        // The endpoint plugin of the AWS CLI has the service in the profile itself. Ignoring that would send the data to Amazon.
        let url = services.iter().chain([&self.profile]).find_map(|it| it.get(&field));
        let url = url.or_else(|| self.profile.get("endpoint_url"));
        url.map(|url| checked_url("endpoint_url in the AWS profile", url)).transpose()
    }

    /// Whether the bucket is a part of the host name instead of the path; `None` to decide by the endpoint.
    pub(super) fn is_virtual_hosted(&self) -> io::Result<Option<bool>> {
        match self.get("AWS_S3_ADDRESSING_STYLE", "s3.addressing_style").as_deref() {
            None | Some("auto") => Ok(None),
            Some(style @ ("virtual" | "path")) => Ok(Some(style == "virtual")),
            Some(_) => Err(permanent("AWS_S3_ADDRESSING_STYLE must be auto, path or virtual")),
        }
    }

    pub(super) fn tls(&self) -> io::Result<Option<Arc<ClientConfig>>> {
        let Some(path) = self.get("AWS_CA_BUNDLE", "ca_bundle") else {
            return Ok(client_config(rustls_native_certs::load_native_certs().certs));
        };
        let unusable =
            |reason: String| permanent(format!("cannot use AWS_CA_BUNDLE, {path}: {reason}"));
        let trusted = CertificateDer::pem_file_iter(&path).and_then(Iterator::collect);
        let config = client_config(trusted.map_err(|error| unusable(error.to_string()))?);
        config.map(Some).ok_or_else(|| unusable("it has no certificate".into()))
    }

    pub(super) fn proxies(&self) -> io::Result<Matcher> {
        let get = |name: &str| {
            self.variable(&name.to_ascii_lowercase())
                .or_else(|| self.variable(name))
                .unwrap_or_default()
        };
        let proxy = |name| {
            let url = get(name);
            // The matcher ignores a URL that it cannot parse.
            let found = Matcher::builder()
                .all(url.clone())
                .build_lossy()
                .intercept(&Uri::from_static("http://host"));
            // After an @ or a / in a password, it takes a part of that for the host, which errors show.
            let logins =
                found.map(|it| usize::from(it.basic_auth().is_some() || it.raw_auth().is_some()));
            if url.is_empty() || logins == Some(url.matches('@').count()) {
                Ok(url)
            } else {
                Err(permanent(format!(
                    "{name} must be a URL such as http://HOST:3128, with any password percent-encoded"
                )))
            }
        };
        let exceptions = get("NO_PROXY");
        let exceptions: Vec<_> = exceptions.split([',', ' ']).map(exempt_host).collect();
        // The matcher would apply this only to names, and not to IP addresses.
        if exceptions.contains(&"*") {
            return Ok(Matcher::builder().build_lossy());
        }
        Ok(Matcher::builder()
            .no(exceptions.join(","))
            .all(proxy("ALL_PROXY")?)
            .http(proxy("HTTP_PROXY")?)
            .https(proxy("HTTPS_PROXY")?)
            .build_lossy())
    }

    pub(super) fn encryption_headers(&self) -> io::Result<Vec<(&'static str, String)>> {
        let key = self.variable("AWS_SSE_KMS_KEY_ID");
        let method = self.variable("AWS_SERVER_SIDE_ENCRYPTION");
        let method = match (method.as_deref(), &key) {
            (None, None) => return Ok(Vec::new()),
            (None, Some(_)) => "aws:kms",
            (Some(it @ ("aws:kms" | "aws:kms:dsse")), _) | (Some(it @ "AES256"), None) => it,
            _ => {
                return Err(permanent(
                    "AWS_SERVER_SIDE_ENCRYPTION must be aws:kms, aws:kms:dsse, or AES256 without AWS_SSE_KMS_KEY_ID",
                ));
            }
        };
        let mut headers = vec![("x-amz-server-side-encryption", method.to_owned())];
        headers.extend(key.map(|it| ("x-amz-server-side-encryption-aws-kms-key-id", it)));
        Ok(headers)
    }

    /// Warns only once, because a command may open its store several times.
    pub(super) fn warn_of_ignored(&self) {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| self.ignored().iter().for_each(|it| tracing::warn!("{it}")));
    }

    /// Describes the settings that have no effect, and may have been meant to send the data elsewhere.
    fn ignored(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for variable in ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"] {
            let Some(path) = self.variable(variable) else { continue };
            if !self.expanded(&path).is_some_and(|it| it.exists()) {
                warnings.push(format!("{variable} is ignored, because {path} cannot be found"));
            }
        }
        if self.variable("AWS_ROLE_ARN").is_some()
            && self.variable("AWS_WEB_IDENTITY_TOKEN_FILE").is_none()
        {
            warnings.push("AWS_ROLE_ARN is ignored without AWS_WEB_IDENTITY_TOKEN_FILE".into());
        }
        let unsupported = UNSUPPORTED_VARIABLES.iter().filter(|it| self.variable(it).is_some());
        warnings.extend(unsupported.map(|it| format!("{it} is not supported")));
        warnings.extend(self.selected_profile().ignored());
        warnings
    }

    /// Replaces a leading `~`; `None` if there is no home directory.
    fn expanded(&self, path: &str) -> Option<PathBuf> {
        match Path::new(path).strip_prefix("~") {
            Ok(rest) => Some(Path::new(&self.variable("HOME")?).join(rest)),
            Err(_) => Some(path.into()),
        }
    }

    /// The first source of credentials that is configured. If that fails, no other one is tried: it would be another identity.
    pub(super) fn provider(&self) -> io::Result<Provider> {
        let get = |name| self.variable(name);
        match (get("AWS_ACCESS_KEY_ID"), get("AWS_SECRET_ACCESS_KEY")) {
            (Some(key), Some(secret)) => {
                return Ok(Provider::Fixed(Credentials::new(
                    key,
                    secret,
                    get("AWS_SESSION_TOKEN"),
                )));
            }
            (None, None) => {}
            _ => return Err(permanent("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")),
        }
        if let Some(token_file) = get("AWS_WEB_IDENTITY_TOKEN_FILE") {
            let role = get("AWS_ROLE_ARN")
                .ok_or_else(|| permanent("AWS_WEB_IDENTITY_TOKEN_FILE needs AWS_ROLE_ARN"))?;
            let url = self
                .endpoint("STS")?
                .unwrap_or(format!("https://{}", amazon_host("sts", &self.region()?)));
            let session = get("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "quorate".to_owned());
            return Ok(Provider::WebIdentity { url, token_file: token_file.into(), role, session });
        }
        let mut names_identity = UNSUPPORTED_SOURCES.iter().chain(&["aws_access_key_id"]);
        if self.profile_name().is_some() || names_identity.any(|it| self.profile.contains_key(*it))
        {
            return Ok(Provider::Profile(self.selected_profile()));
        }
        if let Some(url) = self.container_url()? {
            let token_file = get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").map(PathBuf::from);
            let token = get("AWS_CONTAINER_AUTHORIZATION_TOKEN");
            return Ok(Provider::Container { url, token, token_file });
        }
        let is_set = |name, value: &str| get(name).is_some_and(|it| it.eq_ignore_ascii_case(value));
        if is_set("AWS_EC2_METADATA_DISABLED", "true") {
            return Err(permanent(
                "found no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ));
        }
        let url = match get("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
            Some(url) => checked_url("AWS_EC2_METADATA_SERVICE_ENDPOINT", &url)?,
            None if is_set("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE", "ipv6") => {
                "http://[fd00:ec2::254]".to_owned()
            }
            None => "http://169.254.169.254".to_owned(),
        };
        Ok(Provider::Instance { url, needs_token: is_set("AWS_EC2_METADATA_V1_DISABLED", "true") })
    }

    fn container_url(&self) -> io::Result<Option<String>> {
        const FULL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
        if let Some(path) = self.variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
            return Ok(Some(format!(
                "http://{}/{}",
                CONTAINER_HOSTS[0],
                path.trim_start_matches('/')
            )));
        }
        let Some(url) = self.variable(FULL) else { return Ok(None) };
        let is_local = |host: &str| {
            CONTAINER_HOSTS.contains(&host)
                || host.trim_matches(['[', ']']).parse().is_ok_and(|it: IpAddr| it.is_loopback())
        };
        let is_safe = |it: Uri| it.scheme_str() == Some("https") || it.host().is_some_and(is_local);
        if url.parse().is_ok_and(is_safe) {
            Ok(Some(url))
        } else {
            Err(permanent(format!("{FULL} must use https, or name a local agent")))
        }
    }

    fn selected_profile(&self) -> Profile {
        let file = |variable, name: &str| {
            let path = self.variable(variable).unwrap_or_else(|| format!("~/.aws/{name}"));
            self.expanded(&path)
        };
        let files =
            [file("AWS_CONFIG_FILE", "config"), file("AWS_SHARED_CREDENTIALS_FILE", "credentials")];
        let name = self.profile_name().unwrap_or_else(|| "default".to_owned());
        Profile { name, files: files.into_iter().flatten().collect() }
    }

    fn profile_name(&self) -> Option<String> {
        self.variable("AWS_PROFILE").or_else(|| self.variable("AWS_DEFAULT_PROFILE"))
    }

    fn get(&self, variable: &str, field: &str) -> Option<String> {
        self.variable(variable).or_else(|| self.profile.get(field).cloned())
    }

    /// A secret from a file often ends with a line feed.
    fn variable(&self, name: &str) -> Option<String> {
        (self.variables)(name).map(|it| it.trim().to_owned()).filter(|it| !it.is_empty())
    }
}

/// Reduces an entry of `NO_PROXY` such as `*.example.com` or `[::1]:9000` to a form that the matcher knows.
fn exempt_host(entry: &str) -> &str {
    let host = match entry.rsplit_once(':') {
        Some((host, _)) if host.ends_with(']') || !host.contains(':') => host,
        _ => entry,
    };
    host.trim_start_matches("*.").trim_matches(['[', ']'])
}

/// A region becomes a part of a host name.
pub(super) fn is_region(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it))
}

pub(super) fn amazon_host(service: &str, region: &str) -> String {
    let country = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("{service}.{region}.amazonaws.com{country}")
}

/// The error does not quote the URL, which may have a password.
fn checked_url(variable: &str, url: &str) -> io::Result<String> {
    let normalized = |uri: Uri| {
        let scheme = uri.scheme_str()?;
        let host = uri.authority()?.as_str().to_ascii_lowercase();
        let default_port = match scheme {
            "http" => ":80",
            "https" => ":443",
            _ => return None,
        };
        // The host is signed, and proxies normalize it in this way.
        let host = host.strip_suffix(default_port).unwrap_or(&host);
        Some(format!("{scheme}://{host}{}", uri.path().trim_end_matches('/')))
    };
    let url = url.parse().ok().filter(|_| !url.contains(['@', '?', '#'])).and_then(normalized);
    url.ok_or_else(|| permanent(format!("{variable} must be a URL such as https://HOST:9000")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "
[default]
dynamodb =
  endpoint_url = http://dynamodb
s3 =
  addressing_style = virtual
region = north
aws_session_token = stale
[profile shared]
  services = local
  endpoint_url = http://all
[profile plugin]
s3 =
  endpoint_url = http://plugin
[profile \"p\"]
region = double
[profile 'a b']
region = single
[profile empty]
[profile broken]
services = missing
[services local]
s3 =
  endpoint_url = http://s3
dynamodb =
  endpoint_url = http://dynamodb
";

    fn with<T>(variables: &[(&str, &str)], read: impl FnOnce(&Settings<'_>) -> T) -> T {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join(".aws");
        std::fs::create_dir(&directory).unwrap();
        std::fs::write(directory.join("config"), CONFIG).unwrap();
        let keys = "[default]\naws_access_key_id = id\naws_secret_access_key = secret";
        std::fs::write(directory.join("credentials"), keys).unwrap();
        let own = [("HOME", home.path().to_str().unwrap())];
        let get = |name: &str| {
            variables.iter().chain(&own).find(|it| it.0 == name).map(|it| it.1.to_owned())
        };
        read(&Settings::new(&get).unwrap())
    }

    #[test]
    fn a_nested_setting_applies_only_to_its_service() {
        with(&[], |settings| {
            assert_eq!(settings.endpoint("S3").unwrap(), None);
            assert_eq!(settings.is_virtual_hosted().unwrap(), Some(true));
            assert_eq!(settings.region().unwrap(), "north");
        });
    }

    #[test]
    fn an_endpoint_comes_from_a_variable_then_the_services_then_the_profile() {
        let shared = ("AWS_DEFAULT_PROFILE", "shared");
        for (variables, service, expected) in [
            (&[shared][..], "S3", "http://s3"),
            (&[shared], "STS", "http://all"),
            (&[shared, ("AWS_ENDPOINT_URL", "http://variable")], "S3", "http://variable"),
            (&[shared, ("AWS_PROFILE", "plugin")], "S3", "http://plugin"),
        ] {
            assert_eq!(with(variables, |it| it.endpoint(service)).unwrap().unwrap(), expected);
        }
        let error = with(&[("AWS_PROFILE", "broken")], |it| it.endpoint("S3")).unwrap_err();
        assert!(error.to_string().contains("[services missing]"), "{error}");
    }

    #[test]
    fn a_profile_can_be_quoted_or_empty_but_must_exist() {
        for (name, region) in [("p", "double"), ("a b", "single"), ("empty", "us-east-1")] {
            let variables = [("AWS_PROFILE", name), ("AWS_CONFIG_FILE", "~/.aws/config")];
            with(&variables, |it| assert_eq!(it.region().unwrap(), region));
        }
        let names = ["AWS_PROFILE", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
        assert!(Settings::new(&|name| names.contains(&name).then(|| "typo".into())).is_err());
    }

    #[test]
    fn a_config_file_is_understood_or_reported() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        let get = |name: &str| (name == "AWS_CONFIG_FILE").then(|| path.to_owned());
        let read = |text| std::fs::write(path, text).and_then(|()| Settings::new(&get));
        for text in [
            "\u{feff}[default]\r\nendpoint_url = http://a:1\r\n",
            "[default]\nendpoint_url: http://a:1",
            "[default]\nendpoint_url =\n  http://a:1",
            "[default]\naws_session_token = a\nsesame==\nendpoint_url = http://a:1",
            "[default]\n[DEFAULT]\nendpoint_url = http://a:1",
        ] {
            let settings = read(text).unwrap();
            assert_eq!(settings.endpoint("S3").unwrap().unwrap(), "http://a:1", "{text}");
            assert_eq!(settings.ignored(), [""; 0]);
        }
        for text in ["region = a", "[default\nregion = a", "[default]\nendpoint_url http://a"] {
            assert!(read(text).err().unwrap().to_string().contains(path), "{text}");
        }
        for text in
            ["[Default]\nregion = a", "[default]\nendpoint = http://a", "[default]\nregoin = a"]
        {
            assert!(read(text).unwrap().ignored().concat().contains(path), "{text}");
        }
        std::fs::remove_file(path).unwrap();
        assert!(Settings::new(&get).unwrap().ignored().concat().contains(path));
    }

    #[test]
    fn the_usual_forms_of_no_proxy_are_understood() {
        for (list, url, is_direct) in [
            ("a, *.test", "http://s3.test", true),
            ("a s3.test:9000", "http://s3.test:9000", true),
            ("a,*", "http://127.0.0.1", true),
            ("[::1]:9000", "http://[::1]:9000", true),
            ("::1", "http://[::1]", true),
            ("*.test,", "http://latest", false),
        ] {
            let proxies = with(&[("HTTP_PROXY", "proxy:1"), ("NO_PROXY", list)], |it| it.proxies());
            assert_eq!(
                proxies.unwrap().intercept(&Uri::from_static(url)).is_none(),
                is_direct,
                "{list}"
            );
        }
    }

    #[test]
    fn a_proxy_password_that_would_be_taken_for_the_host_is_rejected() {
        for url in ["http://a:b@sesame@proxy:1", "http://a:sesame/b@proxy:1"] {
            let error = with(&[("HTTPS_PROXY", url)], |it| it.proxies()).unwrap_err();
            assert!(!error.to_string().contains("sesame"));
        }
    }

    #[test]
    fn an_unsupported_identity_is_named_and_not_replaced_by_that_of_the_instance() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let get =
            |name: &str| (name == "AWS_CONFIG_FILE").then(|| file.path().display().to_string());
        for source in UNSUPPORTED_SOURCES {
            std::fs::write(&file, format!("[default]\n{source} = a")).unwrap();
            let Ok(Provider::Profile(profile)) = Settings::new(&get).unwrap().provider() else {
                panic!("{source}")
            };
            assert!(profile.credentials().err().unwrap().to_string().contains(source));
        }
        for name in ["AWS_ROLE_ARN", "AWS_SSE_CUSTOMER_KEY"] {
            assert!(with(&[(name, "a")], |it| it.ignored()).concat().contains(name));
        }
    }

    #[test]
    fn a_key_does_not_get_the_session_token_of_another_file() {
        let found = with(&[], |it| it.selected_profile().credentials()).unwrap();
        assert_eq!((&*found.key, found.token), ("id", None));
    }
}
