//! Starts an API server on the drill's etcd, and lists every resource.
//!
//! No flag keeps an API server from dialing aggregated APIs, so it runs in a network namespace with
//! only a loopback interface. The client has to be there too, so this binary runs itself in that
//! namespace. The server gets new keys; the archive supplies only what it needs to read the data.

use crate::child_process::{LoggedProcess, tied_command};
use crate::etcd_checks::{CLIENT_SOCKET, runtime};
use crate::objects::encryption_configs;
use crate::report::{StepError, StepOutput};
use crate::restored_data::RestoredData;
use disk::durable_file;
use disk::random::random_bytes;
use etcd_client::ConnectionConfig;
use host::api_server_client::{ApiRequestError, ApiServerClient, items_at, text_at};
use host::pki::PrivateKey;
use platform::control_plane::api_server_flag;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use text::display::hex;
use text::escape::counted;

const TASK_FILE: &str = "api-server.json";
const START_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Objects have up to 1.5 MiB, and take several times that once decoded.
const PAGE_SIZE: usize = 100;
const INHERITED_FLAGS: [&str; 4] = [
    "etcd-prefix",
    "feature-gates",
    "runtime-config",
    "service-cluster-ip-range",
];
const FLAGS: [&str; 11] = [
    "--cert-dir=.",
    "--bind-address=127.0.0.1",
    "--token-auth-file=tokens.csv",
    "--service-account-issuer=https://drill.invalid",
    "--service-account-key-file=sa.pub",
    "--service-account-signing-key-file=sa.key",
    "--endpoint-reconciler-type=none",
    "--watch-cache=false",
    "--etcd-compaction-interval=0",
    "--disable-admission-plugins=MutatingAdmissionWebhook,ValidatingAdmissionWebhook",
    "--authorization-mode=AlwaysAllow",
];

/// What the process in the namespace has to do.
#[derive(Serialize, Deserialize)]
struct ListingTask {
    program: PathBuf,
    flags: Vec<String>,
    token: String,
    revision: i64,
    opaque_resources: BTreeSet<String>,
}

pub(crate) fn check(program: &Path, dir: &Path, restored: &RestoredData) -> StepOutput {
    let write = |name: &str, text: &str| durable_file::write(&dir.join(name), text.as_bytes());
    let (token, (key, key_pem)) = (hex(&random_bytes()?), PrivateKey::generate()?);
    write(
        "tokens.csv",
        &format!("{token},drill,drill,system:masters\n"),
    )?;
    write("sa.key", &key_pem)?;
    write("sa.pub", &key.public_pem()?)?;
    let archived = |name| api_server_flag(&restored.archive, name);
    let mut flags = Vec::from(FLAGS.map(String::from));
    flags.extend(
        INHERITED_FLAGS
            .iter()
            .filter_map(|name| Some(format!("--{name}={}", archived(name)?))),
    );
    flags.push(format!("--etcd-servers=unix://{CLIENT_SOCKET}"));
    // The address has to be in the IP family of the first Service range.
    let ranges = archived("service-cluster-ip-range").unwrap_or_default();
    let is_ipv6 = ranges
        .split(',')
        .next()
        .is_some_and(|range| range.contains(':'));
    flags.push(format!(
        "--advertise-address={}",
        if is_ipv6 { "::1" } else { "127.0.0.1" }
    ));
    if let Some(config) = encryption_configs(&restored.archive).first() {
        // A network namespace does not hide the socket of a real KMS plugin.
        write(
            "encryption.yaml",
            &config.replace("unix://", "unix:///nonexistent"),
        )?;
        flags.push("--encryption-provider-config=encryption.yaml".into());
    }
    let task = ListingTask {
        program: program.into(),
        flags,
        token,
        revision: restored.expected.revision,
        opaque_resources: restored.opaque_resources.clone(),
    };
    write(TASK_FILE, &serde_json::to_string(&task)?)?;

    let mut isolated = tied_command("unshare", dir);
    isolated.args((!os::node::is_root()).then_some("--map-root-user"));
    isolated.args([
        "--net",
        "sh",
        "-c",
        r#"ip link set lo up && exec "$0" drill-worker api-server"#,
    ]);
    let output = isolated.arg(std::env::current_exe()?).output()?;
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
        let problem = String::from_utf8_lossy(&output.stderr);
        Err(StepError::Failed(format!(
            "cannot run in a network namespace: {}",
            problem.trim()
        )))
    })
}

/// Runs in the namespace, in the scratch directory. The result goes to standard output as JSON.
pub fn run_worker() -> StepOutput {
    let task: ListingTask = serde_json::from_slice(&std::fs::read(TASK_FILE)?)?;
    let mut server =
        LoggedProcess::start("kube-apiserver", &task.program, &task.flags, Path::new("."))?;
    runtime()?.block_on(async {
        let api = wait_until_live(&mut server, &task.token).await?;
        let (mut listed, mut objects, mut skipped) = (0, 0, Vec::new());
        let mut unserved = Vec::new();
        for (group, resource) in stored_resources(&api, &mut unserved).await? {
            let is_opaque = task
                .opaque_resources
                .iter()
                .any(|name| name.rsplit('/').next() == Some(&resource));
            match for_each_item(&api, &format!("{group}/{resource}"), task.revision, |_| {
                objects += 1
            })
            .await
            {
                Ok(()) => listed += 1,
                Err(error) if is_opaque || error.message.contains("conversion webhook") => {
                    skipped.push(resource)
                }
                Err(error) => return Err(error.into()),
            }
        }
        let mut detail = format!(
            "listed {} of {}",
            counted(objects, "object"),
            counted(listed, "resource")
        );
        if !skipped.is_empty() {
            detail += &format!(
                "; not checked without their keys or conversion webhook: {}",
                skipped.join(", ")
            );
        }
        if !unserved.is_empty() {
            detail += &format!("; not served, so not checked: {}", unserved.join(", "));
        }
        Ok(((), detail))
    })
}

/// Waits for `/livez`, which unlike `/readyz` does not depend on a KMS.
async fn wait_until_live(
    server: &mut LoggedProcess,
    token: &str,
) -> Result<ApiServerClient, StepError> {
    let connection = ConnectionConfig {
        endpoint: "https://127.0.0.1:6443".into(),
        ca_file: Some("apiserver.crt".into()),
        ..ConnectionConfig::default()
    };
    let started = Instant::now();
    loop {
        server.check_is_running()?;
        let attempt = async {
            let api = ApiServerClient::connect(&connection, Some(token.into())).await?;
            api.get("/livez").await?;
            Ok(api)
        };
        match attempt.await {
            Err(_) if started.elapsed() < START_TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// Returns each stored resource once, with the path of its group and version.
/// An APIService can name a version that nothing serves, whose path is added to `unserved`.
async fn stored_resources(
    api: &ApiServerClient,
    unserved: &mut Vec<String>,
) -> Result<Vec<(String, String)>, ApiRequestError> {
    let (mut resources, mut custom_groups) = (Vec::new(), BTreeSet::new());
    let is = |value: &Value, field: &str| value.get(field) == Some(&Value::Bool(true));
    for_each_item(
        api,
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        0,
        |crd| {
            let group = text_at(crd, "/spec/group");
            custom_groups.insert(group.to_string());
            let mut conditions = items_at(crd, "/status/conditions").iter();
            let is_established = conditions.any(|state| {
                (text_at(state, "/type"), text_at(state, "/status")) == ("Established", "True")
            });
            // The storage version needs no conversion webhook.
            let served = items_at(crd, "/spec/versions")
                .iter()
                .filter(|version| is_established && is(version, "served"));
            if let Some(version) = served.max_by_key(|version| is(version, "storage")) {
                resources.push((
                    format!("/apis/{group}/{}", text_at(version, "/name")),
                    text_at(crd, "/spec/names/plural").into(),
                ));
            }
        },
    )
    .await?;
    let mut stores = BTreeSet::new();
    for service in items_at(
        &api.get("/apis/apiregistration.k8s.io/v1/apiservices")
            .await?,
        "/items",
    ) {
        let path = match (
            text_at(service, "/spec/group"),
            text_at(service, "/spec/version"),
        ) {
            (group, _)
                if custom_groups.contains(group)
                    || !text_at(service, "/spec/service/name").is_empty() =>
            {
                continue;
            }
            ("", version) => format!("/api/{version}"),
            (group, version) => format!("/apis/{group}/{version}"),
        };
        let discovery = match api.get(&path).await {
            Err(error) if error.status == Some(404) => {
                unserved.push(path);
                continue;
            }
            result => result?,
        };
        for resource in items_at(&discovery, "/resources") {
            let store = text_at(resource, "/storageVersionHash");
            if !store.is_empty() && stores.insert(store.to_string()) {
                resources.push((path.clone(), text_at(resource, "/name").into()));
            }
        }
    }
    // This group has no APIService of its own.
    resources.push((
        "/apis/apiregistration.k8s.io/v1".into(),
        "apiservices".into(),
    ));
    Ok(resources)
}

/// Lists in pages. A `revision` other than 0 excludes what the API server has written at startup.
async fn for_each_item(
    api: &ApiServerClient,
    path: &str,
    revision: i64,
    mut visit: impl FnMut(&Value),
) -> Result<(), ApiRequestError> {
    let mut position = match revision {
        0 => String::new(),
        _ => format!("&resourceVersion={revision}&resourceVersionMatch=Exact"),
    };
    loop {
        let page = api
            .get(&format!("{path}?limit={PAGE_SIZE}{position}"))
            .await?;
        items_at(&page, "/items").iter().for_each(&mut visit);
        position = match text_at(&page, "/metadata/continue") {
            "" => return Ok(()),
            token => format!("&continue={token}"),
        };
    }
}
