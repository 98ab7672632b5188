//! Loads an example of every resource that Kubernetes stores.

use super::binaries;
use crate::requirement::skip;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

#[derive(Debug, Clone)]
pub struct UpstreamExample {
    pub api_version: String,
    /// The plural resource name.
    pub resource: String,
    /// The JSON, without `apiVersion` and `kind`.
    pub object: Vec<u8>,
}

/// Extracts the examples from the Kubernetes sources, fetched with `go mod download`.
#[must_use]
pub fn upstream_examples() -> Option<Vec<UpstreamExample>> {
    let version = binaries::require()?.version;
    let module = format!("../../xtask/kubernetes/{version}");
    let output = Command::new("go")
        .args(["mod", "download", "-json", "k8s.io/kubernetes"])
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(module))
        .output();
    let Some(output) = output.ok().filter(|output| output.status.success()) else {
        skip("the sources of Kubernetes are not here, and `go mod download` does not get them");
        return None;
    };
    let source: Value = serde_json::from_slice(&output.stdout).unwrap();
    let source = Path::new(source["Dir"].as_str().unwrap());
    let text = std::fs::read_to_string(source.join("test/integration/etcd/data.go")).unwrap();
    // The Go source concatenates these strings.
    let text = text.replace("` + image + `", "web:1");
    let mut all = Vec::new();
    for part in text.split("gvr(\"").skip(1) {
        let names: Vec<_> = part.split('"').step_by(2).take(3).collect();
        let stub = part
            .split_once("Stub:")
            .and_then(|(_, rest)| rest.split('`').nth(1));
        if let ([group, version, resource], Some(stub)) = (names.as_slice(), stub) {
            let api_version = match *group {
                "" => (*version).to_string(),
                group => format!("{group}/{version}"),
            };
            all.push(UpstreamExample {
                api_version,
                resource: (*resource).to_string(),
                object: stub.as_bytes().to_vec(),
            });
        }
    }
    Some(all)
}
