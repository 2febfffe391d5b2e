//! The tokens that an application gives to its embedded node.

use std::path::Path;

use base64::{Engine, engine::general_purpose::STANDARD};
use quorate_runtime::Access;

use super::{
    ClusterConfig, ConfigErrors, Problem,
    checks::{check_secret, check_token},
    credentials::check_literal,
};

impl ClusterConfig {
    /// Adds the client, operator and monitoring tokens of `more`, with the checks that apply to a file.
    ///
    /// # Errors
    /// [`ConfigErrors`] lists the invalid tokens by their role. The configuration is then unchanged.
    pub fn add_tokens(&mut self, more: &Access) -> Result<(), ConfigErrors> {
        let mut problems = Vec::new();
        let mut report = |role: &str, error: Option<String>| {
            problems.extend(error.map(|what| Problem {
                field: role.to_owned(),
                place: None,
                what,
            }));
        };
        let mut access = self.access.clone();
        for token in more.clients.iter().flatten() {
            let clients = access.clients.get_or_insert_default();
            // Only one of the two would decide what the token may do.
            let is_repeated = clients.iter().any(|known| known.text() == token.text());
            report("client token", is_repeated.then(|| "is given twice".to_owned()));
            report("client token", check_token(token.text().to_owned()).err());
            report("client token", check_literal(token.text(), Path::new("")).err());
            clients.push(token.clone());
        }
        for (role, tokens, known) in [
            ("operator token", &more.operators, &mut access.operators),
            ("monitoring token", &more.monitors, &mut access.monitors),
        ] {
            for token in tokens {
                report(role, check_secret(token).err());
                report(role, check_literal(token, Path::new("")).err());
            }
            known.extend_from_slice(tokens);
        }
        if !problems.is_empty() {
            return Err(ConfigErrors { source: "the tokens".to_owned(), problems });
        }
        self.access = access;
        Ok(())
    }

    /// Creates the random token with which the application calls its own node. It never leaves the process.
    ///
    /// # Panics
    /// If the system has no random numbers.
    pub fn add_own_token(&mut self) {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes).expect("the system has random numbers");
        self.access.own_token = Some(STANDARD.encode(bytes));
    }
}
