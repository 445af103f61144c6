//! The settings of an HTTP health check.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use toml::Value;

use super::{CheckMethod, Page};
use crate::package::Prerequisite;
use crate::package::kind::MASK;
use crate::package::secret::Secret;

/// An HTTP check that needs more than a [`Page`] can express. It requires cluster level 3.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpCheck {
    pub(crate) address: SocketAddr,
    /// The path and query.
    pub(crate) path: String,
    /// Inclusive ranges of accepted status codes.
    pub(crate) status: Vec<(u16, u16)>,
    /// Present for HTTPS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tls: Option<Trust>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) server_name: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) headers: BTreeMap<String, Secret>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) login: Option<Login>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) body: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) body_regex: Option<String>,
}

/// How the server's certificate is verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Trust {
    System,
    CaFile(String),
    Insecure,
}

/// The content of the `Authorization` header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Login {
    Basic { username: String, password: Secret },
    Bearer { token: Secret },
}

impl From<Page> for HttpCheck {
    fn from(Page { address, path, status }: Page) -> Self {
        Self {
            address,
            path,
            status: vec![(status, status)],
            tls: None,
            server_name: None,
            headers: BTreeMap::new(),
            login: None,
            body: None,
            body_regex: None,
        }
    }
}

impl HttpCheck {
    /// Uses the encoding of level 2 whenever it is sufficient.
    pub(super) fn into_question(self) -> CheckMethod {
        let status = self.status.first().map_or(0, |(low, _)| *low);
        let page = Page { address: self.address, path: self.path.clone(), status };
        if Self::from(page.clone()) == self { CheckMethod::Http(page) } else { CheckMethod::Request(Box::new(self)) }
    }

    pub(crate) fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    /// The accepted status codes, such as `200-299` and `301`.
    pub(crate) fn statuses(&self) -> Vec<String> {
        let range = |(low, high): &(u16, u16)| if low == high { low.to_string() } else { format!("{low}-{high}") };
        self.status.iter().map(range).collect()
    }

    /// The files that the check reads on the node.
    pub(crate) fn needs(&self) -> Vec<Prerequisite> {
        let login =
            self.login.iter().map(|(Login::Basic { password: secret, .. } | Login::Bearer { token: secret })| secret);
        let files = self.headers.values().chain(login).filter_map(Secret::file);
        let mut things: Vec<Prerequisite> = files.map(|file| Prerequisite::Secret(file.to_owned())).collect();
        if let Some(Trust::CaFile(file)) = &self.tls {
            things.push(Prerequisite::Certificates(file.clone()));
        }
        things
    }

    pub(super) fn mask(&mut self) {
        mask_path(&mut self.path);
        self.headers.values_mut().for_each(Secret::mask);
        match &mut self.login {
            // Some services take an API key as the user name.
            Some(Login::Basic { username, password }) => {
                MASK.clone_into(username);
                password.mask();
            }
            Some(Login::Bearer { token }) => token.mask(),
            None => {}
        }
    }

    /// The keys and values for a package file.
    pub(super) fn values(&self) -> Vec<(&'static str, Value)> {
        let url = format!("{}://{}{}", self.scheme(), self.address, self.path);
        let status = match self.status[..] {
            [(low, high)] if low == high => i64::from(low).into(),
            _ => self.statuses().into(),
        };
        let mut values = vec![("http", url.into()), ("status", status)];
        match &self.tls {
            Some(Trust::CaFile(file)) => values.push(("ca_file", file.as_str().into())),
            Some(Trust::Insecure) => values.push(("insecure", true.into())),
            Some(Trust::System) | None => {}
        }
        if !self.headers.is_empty() {
            let headers = self.headers.iter().map(|(name, value)| (name.clone(), value.to_toml()));
            values.push(("headers", headers.collect::<toml::Table>().into()));
        }
        match &self.login {
            Some(Login::Basic { username, password }) => {
                values.extend([("username", username.as_str().into()), ("password", password.to_toml())]);
            }
            Some(Login::Bearer { token }) => values.push(("token", token.to_toml())),
            None => {}
        }
        let texts = [("server_name", &self.server_name), ("body", &self.body), ("body_regex", &self.body_regex)];
        values.extend(texts.into_iter().filter_map(|(key, text)| Some((key, text.as_deref()?.into()))));
        values
    }
}

/// A token can be anywhere in the path or query.
pub(super) fn mask_path(path: &mut String) {
    if path != "/" {
        *path = format!("/{MASK}");
    }
}
