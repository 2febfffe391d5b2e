//! Selects the tokens, secrets and certificates that a command sends.

use anyhow::Result;
use quorate_client::{ClientOptions, Token};
use quorate_server::config::{ClusterConfig, Secret};

use crate::{
    Usage,
    args::{OperatorArgs, TokenArgs},
    tls::{self, Speaking},
};

/// Returns the client token from `--token`, if any.
pub(crate) fn token(args: &TokenArgs) -> Result<Option<Token>> {
    let token = args.token.as_ref().map(|token| {
        // A token that was read from a file may come with a newline and with comments.
        let text = match token.credentials()[..] {
            [only] => only,
            _ => token.reveal().trim(),
        };
        Token::new(text)
            .ok_or_else(|| Usage("the token must consist of visible ASCII characters".into()))
    });
    Ok(token.transpose()?)
}

/// Builds the client options for privileged requests, which send `credential`.
pub(super) fn operator_options(
    args: &OperatorArgs,
    config: Option<&ClusterConfig>,
    credential: Option<String>,
) -> Result<ClientOptions> {
    let token = credential.map(|text| {
        Token::new(&text)
            .ok_or_else(|| Usage("the secret must consist of visible ASCII characters".into()))
    });
    if token.is_none() {
        // The nodes probably require one, so explain why none could be loaded.
        let read_errors = config.into_iter().flat_map(|config| &config.warnings);
        read_errors.for_each(|reason| tracing::warn!("no secret or token is available: {reason}"));
    }
    let own = args.client_cert.as_deref().zip(args.client_key.as_deref());
    let ca = args.node.authority.ca.as_deref();
    let node = tls::deciding(args.node.addresses())?;
    let options = Speaking { node, ca, own: Some(own) }.options(config)?;
    Ok(ClientOptions { operator_token: token.transpose()?, ..options })
}

/// Selects the credential for operator endpoints: an operator token, or else the cluster secret. Options take
/// precedence over the configuration.
pub(super) fn for_operators(args: &OperatorArgs, config: Option<&ClusterConfig>) -> Option<String> {
    let named = args.operator_token.as_ref().map(first_of);
    let known = || config?.access.operators.first().cloned();
    named
        .or_else(|| args.secret.cluster_secret.as_ref().map(first_of))
        .or_else(known)
        .or_else(|| for_peers(args, config))
}

/// Selects the credential for peer endpoints: the first cluster secret.
pub(super) fn for_peers(args: &OperatorArgs, config: Option<&ClusterConfig>) -> Option<String> {
    let named = args.secret.cluster_secret.as_ref().map(first_of);
    named.or_else(|| config?.access.cluster_secrets.first().cloned())
}

/// An operator token of the configuration that is also a client token, as `quorate init` writes it.
pub(super) fn shared_token(config: &ClusterConfig) -> Option<Token> {
    let is_client = |token: &&String| config.access.rights_of(token.as_bytes()).client.is_some();
    Token::new(config.access.operators.iter().find(is_client)?)
}

/// The client token for an export that has none. The operator token may be one too.
pub(super) fn for_export(args: &OperatorArgs, config: Option<&ClusterConfig>) -> Option<Token> {
    args.operator_token
        .as_ref()
        .and_then(|it| Token::new(&first_of(it)))
        .or_else(|| shared_token(config?))
}

/// Whether `text` is a token or secret of the cluster, according to the options `given`, the environment or the
/// configuration.
#[cfg(feature = "redis")]
pub(crate) fn is_credential(
    text: &[u8],
    node: &crate::args::NodeArgs,
    given: &[&Option<Secret>],
) -> bool {
    let text = text.trim_ascii();
    let is_in = |secret: &Secret| {
        secret.reveal().trim().as_bytes() == text
            || secret.credentials().iter().any(|it| it.as_bytes() == text)
    };
    let variables = ["QUORATE_TOKEN", "QUORATE_OPERATOR_TOKEN", "QUORATE_CLUSTER_SECRET"];
    let is_configured = |file: super::ConfigFile| {
        let rights = file.config.access.rights_of(text);
        rights.client.is_some() || rights.is_monitor || rights.is_operator || rights.is_peer
    };
    given.iter().copied().flatten().any(is_in)
        || variables
            .iter()
            .filter_map(|name| std::env::var(name).ok())
            .any(|value| is_in(&Secret::new(&value)))
        || super::ConfigFile::find(node).ok().flatten().is_some_and(is_configured)
}

fn first_of(secrets: &Secret) -> String {
    secrets.credentials().first().copied().unwrap_or_default().to_owned()
}
