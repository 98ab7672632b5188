//! Runs a credential plugin (client-go: `plugin/pkg/client/auth/exec/exec.go`).
//!
//! Errors name only the command: its arguments, environment and output can contain secrets. What
//! the plugin writes to standard error goes to the user, as with kubectl.

use crate::error::Error;
use crate::loader::{Cluster, Exec, non_empty};
use base64::Engine;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};
use std::io::{self, IsTerminal, Read};
use std::process::{Command, Stdio};

const CLUSTER_EXTENSION: &str = "client.authentication.k8s.io/exec";
const MAX_OUTPUT_BYTES: u64 = 1 << 20;

#[derive(Deserialize)]
struct ExecCredential {
    status: ExecCredentialStatus,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ExecCredentialStatus {
    #[serde(deserialize_with = "non_empty")]
    pub(crate) token: Option<String>,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) client_certificate_data: Option<String>,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) client_key_data: Option<String>,
    pub(crate) expiration_timestamp: Option<Timestamp>,
}

/// Blocks until the plugin exits. There is no timeout, because it may wait for a login.
pub(crate) fn run(exec: &Exec, cluster: &Cluster) -> Result<ExecCredentialStatus, Error> {
    let failed = |problem: String| Error::Plugin {
        command: exec.command.display().to_string(),
        problem,
    };
    let mode = exec.interactive_mode.as_deref();
    let interactive = mode != Some("Never") && io::stdin().is_terminal();
    if mode == Some("Always") && !interactive {
        return Err(failed(
            "is interactive, but standard input is not a terminal".into(),
        ));
    }
    let cluster = exec.provide_cluster_info.then(|| cluster_info(cluster));
    let spec = json!({"interactive": interactive, "cluster": cluster.transpose()?});
    let info = json!({
        "kind": "ExecCredential",
        "apiVersion": exec.api_version,
        "spec": without_nulls(spec),
    });
    let mut command = Command::new(os::path::program(&exec.command));
    command
        .args(&exec.args)
        .envs(exec.env.iter().map(|entry| (&entry.name, &entry.value)))
        .env("KUBERNETES_EXEC_INFO", info.to_string())
        .stdout(Stdio::piped());
    if !interactive {
        command.stdin(Stdio::null());
    }
    let mut child = command.spawn().map_err(|error| {
        failed(match (error.kind(), &exec.install_hint) {
            (io::ErrorKind::NotFound, Some(hint)) => format!("was not found\n{}", hint.trim()),
            (io::ErrorKind::NotFound, None) => {
                "was not found; install it or check your PATH".into()
            }
            _ => format!("failed to start: {error}"),
        })
    })?;
    let mut output = Vec::new();
    let stdout = child.stdout.take();
    let read = stdout.map(|stdout| stdout.take(MAX_OUTPUT_BYTES).read_to_end(&mut output));
    let exit = child.wait().and_then(|exit| read.transpose().map(|_| exit));
    let exit = exit.map_err(|error| failed(format!("failed: {error}")))?;
    if !exit.success() {
        return Err(failed(format!("failed ({exit})")));
    }
    // client-go accepts JSON and YAML.
    let parsed = serde_json::from_slice(&output).or_else(|_| serde_saphyr::from_slice(&output));
    let ExecCredential { status } = parsed
        .map_err(|_| failed("did not return a valid ExecCredential with a status field".into()))?;
    let has_certificate = status.client_certificate_data.is_some();
    if has_certificate != status.client_key_data.is_some()
        || (!has_certificate && status.token.is_none())
    {
        return Err(failed(
            "did not return a token or a certificate/key pair".into(),
        ));
    }
    Ok(status)
}

fn cluster_info(cluster: &Cluster) -> Result<Value, Error> {
    let authority = cluster.certificate_authority_pem()?;
    let authority = authority.map(|pem| base64::engine::general_purpose::STANDARD.encode(pem));
    let mut extensions = cluster.extensions.iter();
    let extension = extensions.find(|extension| extension.name == CLUSTER_EXTENSION);
    Ok(without_nulls(json!({
        "server": cluster.server,
        "tls-server-name": cluster.tls_server_name,
        "insecure-skip-tls-verify": cluster.insecure_skip_tls_verify.then_some(true),
        "certificate-authority-data": authority,
        "proxy-url": cluster.proxy_url,
        "disable-compression": cluster.disable_compression.then_some(true),
        "config": extension.map(|extension| &extension.extension),
    })))
}

fn without_nulls(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    object
}
