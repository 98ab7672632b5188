//! Launches the S3 servers for tests: versitygw by default, or MinIO or SeaweedFS under `cargo
//! xtask stores`.

use crate::reserved_port::ReservedPort;
use crate::tools::{VERSITYGW, require_tool};
use std::path::Path;
use std::process::Command;

/// The administrator's name and password.
pub const ADMINISTRATOR: (&str, &str) = ("administrator", "sehr-geheim");
/// A user with no permissions until a bucket policy grants some.
pub const USER: (&str, &str) = ("node", "sehr-geheim");
pub(crate) const REGION: &str = "us-east-1";

/// Environment variable: selects `minio` or `seaweedfs`, which must be in `PATH`.
pub const OTHER_STORE: &str = "LIFEBOAT_TEST_STORE";

/// Returns a command that serves S3 from an empty directory. Skips the test and returns `None` if
/// the binary is missing.
pub(crate) fn server(dir: &Path, port: &ReservedPort) -> Option<Command> {
    let port = port.number();
    let other = std::env::var(OTHER_STORE).unwrap_or_default();
    match other.as_str() {
        "" => versitygw(dir, port),
        "minio" => Some(minio(dir, port)),
        "seaweedfs" => Some(seaweedfs(dir, port)),
        _ => panic!("{OTHER_STORE} names no store that tests know: {other}"),
    }
}

/// Whether tests use this store.
#[must_use]
pub fn is_used(store: &str) -> bool {
    std::env::var(OTHER_STORE).as_deref() == Ok(store)
}

/// Runs `mc` commands after filling in the `ALIAS` and `USER` placeholders.
pub(crate) fn run_with_mc(dir: &Path, commands: &[String]) {
    for command in commands {
        let command = command.replace("ALIAS", "store").replace("USER", USER.0);
        let mut shell = Command::new("sh");
        let output = shell
            .args(["-c", &command])
            .current_dir(dir)
            .env("MC_CONFIG_DIR", dir.join("mc"))
            .output();
        let output = output.unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
    }
}

/// Adds the unprivileged user to MinIO, which accepts users only once it is running.
pub(crate) fn add_user(dir: &Path, address: &str) {
    if !is_used("minio") {
        return;
    }
    let run = |args: &[&str]| {
        let mut command = Command::new("mc");
        let output = command
            .arg("--config-dir")
            .arg(dir.join("mc"))
            .args(args)
            .output();
        let output = output.expect("mc, the client of MinIO");
        assert!(output.status.success(), "mc {args:?}: {output:?}");
    };
    let (name, password) = ADMINISTRATOR;
    run(&[
        "alias",
        "set",
        "store",
        &format!("http://{address}"),
        name,
        password,
    ]);
    run(&["admin", "user", "add", "store", USER.0, USER.1]);
}

fn versitygw(dir: &Path, port: u16) -> Option<Command> {
    let program = require_tool(VERSITYGW)?;
    let [files, versions, users] = ["files", "versions", "users"].map(|name| dir.join(name));
    for dir in [&files, &versions, &users] {
        std::fs::create_dir(dir).unwrap();
    }
    let (user, password) = USER;
    let known = format!(
        r#"{{"accessAccounts": {{"{user}": {{"access": "{user}", "secret": "{password}", "role": "user"}}}}}}"#
    );
    std::fs::write(users.join("users.json"), known).unwrap();
    let mut command = Command::new(program);
    command
        .args(["--access", ADMINISTRATOR.0, "--secret", ADMINISTRATOR.1])
        .args(["--region", REGION, "--port", &format!("127.0.0.1:{port}")])
        .arg("--iam-dir")
        .arg(users)
        .args(["posix", "--versioning-dir"])
        .args([versions, files]);
    Some(command)
}

fn minio(dir: &Path, port: u16) -> Command {
    let mut command = Command::new("minio");
    command
        .args([
            "server",
            "--quiet",
            "--address",
            &format!("127.0.0.1:{port}"),
        ])
        .args(["--console-address", "127.0.0.1:0"])
        .arg(dir.join("files"))
        .env("MINIO_ROOT_USER", ADMINISTRATOR.0)
        .env("MINIO_ROOT_PASSWORD", ADMINISTRATOR.1)
        .env("MINIO_REGION", REGION)
        .env("MINIO_BROWSER", "off")
        .env("MINIO_UPDATE", "off")
        .env("HOME", dir);
    command
}

fn seaweedfs(dir: &Path, port: u16) -> Command {
    let identity = |(name, password): (&str, &str), actions: &str| {
        format!(
            r#"{{"name": "{name}", "credentials": [{{"accessKey": "{name}", "secretKey": "{password}"}}], "actions": [{actions}]}}"#
        )
    };
    let administrator = identity(
        ADMINISTRATOR,
        r#""Admin", "Read", "Write", "List", "Tagging""#,
    );
    let users = format!(
        r#"{{"identities": [{administrator}, {}]}}"#,
        identity(USER, "")
    );
    std::fs::write(dir.join("users.json"), users).unwrap();
    std::fs::create_dir(dir.join("files")).unwrap();
    let mut command = Command::new("weed");
    command
        .arg("server")
        .arg(format!("-dir={}", dir.join("files").display()))
        .args([
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-volume.max=100",
            "-master.volumeSizeLimitMB=64",
        ])
        .args([
            "-filer",
            "-s3",
            &format!("-s3.port={port}"),
            "-s3.port.iceberg=0",
        ])
        .arg(format!("-s3.config={}", dir.join("users.json").display()))
        .env("HOME", dir);
    // Otherwise two tests would use the same ports.
    for part in ["master", "volume", "filer", "s3"] {
        let [port, grpc] = [(); 2].map(|()| ReservedPort::new());
        if part != "s3" {
            command.arg(format!("-{part}.port={}", port.number()));
        }
        command.arg(format!("-{part}.port.grpc={}", grpc.number()));
    }
    command
}
