//! Reissues the archived certificates, including those that are embedded in kubeconfig files.

use crate::error::{Result, bail, problem};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use host::archived_node::ArchivedNode;
use host::pki::{Certificate, CertificateChanges, PrivateKey};
use serde_json::Value;
use std::time::Duration;

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";
pub(super) const CLIENT_CERTIFICATE: &str = "/users/0/user/client-certificate-data";

/// The CAs whose private keys are available.
pub(super) struct Issuers {
    all: Vec<(Certificate, PrivateKey)>,
    /// The Unix time.
    now: Duration,
}

impl Issuers {
    /// Pairs the CA certificates and keys in `texts`, whatever their files are called.
    pub(super) fn find<'t>(texts: impl Iterator<Item = &'t str>, now: Duration) -> Self {
        let texts: Vec<_> = texts.collect();
        let keys: Vec<_> = texts
            .iter()
            .filter_map(|text| PrivateKey::parse(text))
            .collect();
        let cas = texts.iter().flat_map(|text| Certificate::parse_all(text));
        let all = cas.filter(Certificate::is_ca).filter_map(|ca| {
            let key = keys.iter().find(|key| ca.matches_key(key))?;
            Some((ca, key.clone()))
        });
        Issuers {
            all: all.collect(),
            now,
        }
    }

    /// Returns `None` if the issuer's key is not available.
    pub(super) fn reissue(
        &self,
        old: &Certificate,
        changes: &CertificateChanges<'_>,
    ) -> Result<Option<String>> {
        let Some((_, key)) = self.all.iter().find(|(ca, _)| old.is_issued_by(ca)) else {
            return Ok(None);
        };
        Ok(Some(old.reissue(key, changes, self.now)?))
    }

    /// Reissues the certificate files. Those that name one of `old_hosts` also get `new_hosts`, of
    /// which the first is the address. Returns the files that need a CA key that is not available.
    pub(super) fn reissue_files(
        &self,
        files: &mut ArchivedNode,
        old_hosts: &[String],
        new_hosts: &[String],
    ) -> Result<Vec<String>> {
        let mut unusable = Vec::new();
        for (path, text) in files.clone().texts() {
            let leaf = Certificate::parse_all(text).into_iter().next();
            let Some(old) = leaf.filter(|first| !first.is_ca()) else {
                continue;
            };
            let names_machine = old_hosts.iter().any(|host| old.names_host(host));
            let hosts = if names_machine { new_hosts } else { &[] };
            match self.reissue(
                &old,
                &CertificateChanges {
                    hosts,
                    subject: None,
                },
            )? {
                Some(new) => {
                    // The file may also contain a key or intermediate certificates.
                    let before = text.split_once(BEGIN).unwrap_or_default().0;
                    let after = text.split_once(END).unwrap_or_default().1;
                    files.set_text(path, format!("{before}{}{after}", new.trim_end()));
                }
                None if old.expires_at() < self.now
                    || hosts
                        .first()
                        .is_some_and(|address| !old.names_host(address)) =>
                {
                    unusable.push(path.into())
                }
                None => {}
            }
        }
        Ok(unusable)
    }

    /// Points a kubeconfig at `server`, and reissues its embedded client certificate.
    pub(super) fn reissue_kubeconfig(&self, config: &mut Value, server: &str) -> Result<()> {
        let clusters = config.get_mut("clusters").and_then(Value::as_array_mut);
        for url in clusters
            .into_iter()
            .flatten()
            .filter_map(|entry| entry.pointer_mut("/cluster/server"))
        {
            *url = server.into();
        }
        if let Some(old) = Certificate::parse_all(&embedded(config, CLIENT_CERTIFICATE)).first()
            && let Some(new) = self.reissue(old, &CertificateChanges::default())?
            && let Some(field) = config.pointer_mut(CLIENT_CERTIFICATE)
        {
            *field = BASE64_STANDARD.encode(new).into();
        }
        Ok(())
    }

    /// Returns a new client certificate and key for the kubelet, modeled on the administrator's.
    pub(super) fn kubelet_credentials(&self, admin_config: &Value, node: &str) -> Result<String> {
        let Some(template) = Certificate::parse_all(&embedded(admin_config, CLIENT_CERTIFICATE))
            .into_iter()
            .next()
        else {
            bail!("admin.conf in the backup has no embedded client certificate");
        };
        let (key, key_pem) = PrivateKey::generate()?;
        let subject = format!("CN=system:node:{node},O=system:nodes");
        let changes = CertificateChanges {
            hosts: &[],
            subject: Some((&subject, &key)),
        };
        let certificate = self.reissue(&template, &changes)?.ok_or_else(|| {
            problem!(
                "the backup does not contain the private key of the cluster CA. Copy the key \
                      to the directory of ca.crt (usually /etc/kubernetes/pki) on this machine"
            )
        })?;
        Ok(certificate + &key_pem)
    }
}

/// Decodes a base64 field of a kubeconfig. Returns an empty string if there is none.
pub(super) fn embedded(config: &Value, pointer: &str) -> String {
    let decoded = BASE64_STANDARD.decode(host::api_server_client::text_at(config, pointer));
    String::from_utf8_lossy(&decoded.unwrap_or_default()).into_owned()
}
