//! Tests that a release is reproducible, valid and installable, without building release binaries.

use super::*;
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use test_support::registry::{RegistryAccess, TestRegistry};
use test_support::tools::{KREW, OPERATORHUB, REGISTRY, require_tool};

fn unsigned() -> Args {
    Args {
        image: "registry.example/etcd-lifeboat".into(),
        url: "https://releases.example/etcd-lifeboat".into(),
        file_key: None,
        image_key: None,
        test_results: None,
        programs: None,
        allow_dirty: true,
        platforms: Platforms::default(),
    }
}

/// Creates wrapper scripts around the debug build, in place of release binaries.
fn programs(dir: &Path) -> Option<[ReleaseBinary; 2]> {
    let built = target_dir().join("debug/etcd-lifeboat");
    if !built.exists() {
        test_support::requirement::skip("no binary: run `cargo build -p lifeboat`");
        return None;
    }
    let script = format!("#!/bin/sh\nexec '{}' \"$@\"\n", built.display());
    Some(dist::TARGETS.map(|target| {
        let path = dir.join(target.architecture);
        std::fs::write(&path, &script).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        ReleaseBinary { target, path }
    }))
}

fn fake_plugins(dir: &Path) -> [PluginBinary; 3] {
    plugins::TARGETS.map(|target| {
        let path = dir.join(target.triple);
        std::fs::write(&path, target.triple).unwrap();
        PluginBinary { target, path }
    })
}

fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    let read = |entry: std::fs::DirEntry| {
        let name = entry.file_name().into_string().unwrap();
        (name, std::fs::read(entry.path()).unwrap())
    };
    entries.map(read).collect()
}

#[test]
fn release_is_reproducible_and_has_valid_checksums() {
    let dir = tempfile::tempdir().unwrap();
    let Some(programs) = programs(dir.path()) else {
        return;
    };
    let releases = ["first", "second"].map(|name| {
        let to = dir.path().join(name);
        std::fs::create_dir(&to).unwrap();
        make(&programs, &fake_plugins(dir.path()), &unsigned(), &to).unwrap();
        to
    });
    let [first, second] = releases.each_ref().map(|dir| files(dir));
    assert!(first.keys().eq(second.keys()));
    for (name, bytes) in &first {
        assert!(second[name] == *bytes, "{name} is not reproducible");
    }
    let check = ["--check", "--strict", "SHA256SUMS"];
    let checked = output(
        Command::new("sha256sum")
            .args(check)
            .current_dir(&releases[0]),
    );
    // Every file except the checksums themselves and the offline archive.
    assert_eq!(checked.unwrap().lines().count(), first.len() - 2);
    let notes = String::from_utf8(first["README.txt"].clone()).unwrap();
    for missing in [
        "The image is not signed.",
        "The files are not signed.",
        "The results of the long tests are missing.",
    ] {
        assert!(notes.contains(missing), "{notes}");
    }
}

#[test]
fn operatorhub_takes_the_bundle() {
    let dir = tempfile::tempdir().unwrap();
    let Some(programs) = programs(dir.path()) else {
        return;
    };
    let Some(validate) = require_tool(OPERATORHUB) else {
        return;
    };
    let image = format!(
        "registry.example/etcd-lifeboat:{VERSION}@sha256:{}",
        "0".repeat(64)
    );
    let mut manifests = manual::program(&programs).unwrap();
    let manifests = output(manifests.args(["manifests", "--crds", "--image", &image])).unwrap();
    let files = operator_hub::bundle(&manifests, &image, "2026-01-01T00:00:00Z").unwrap();
    for (path, text) in &files {
        let path = dir.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    // The validator always exits with 0, and logs its findings.
    let checks = ["manifests", "--operatorhub_validate", "--object_validate"];
    let mut validate = Command::new(validate);
    let checked = validate
        .args(checks)
        .arg(dir.path().join(VERSION))
        .output()
        .unwrap();
    let log = String::from_utf8(checked.stderr).unwrap();
    println!("{log}");
    let problems: Vec<_> = log
        .lines()
        .filter(|line| {
            !line.contains("Icon not specified") && !line.contains("validator is deprecated")
        })
        .collect();
    assert!(
        checked.status.success() && problems.is_empty(),
        "{problems:#?}"
    );
    assert!(files["policies.yaml"].contains("etcd-lifeboat-own-pods-only"));
}

#[test]
fn krew_takes_the_plugin() {
    let dir = tempfile::tempdir().unwrap();
    let Some(programs) = programs(dir.path()) else {
        return;
    };
    let Some(validate) = require_tool(KREW) else {
        return;
    };
    programs::make(&programs, "licences", dir.path()).unwrap();
    let url = "https://releases.example/etcd-lifeboat";
    let plugins = fake_plugins(dir.path());
    programs::make_plugins(&plugins, &programs, "licenses", dir.path()).unwrap();
    let manifest = krew::manifest(&programs, &plugins, dir.path(), url).unwrap();
    // The validator does not open the archives.
    let files: Vec<_> = manifest
        .lines()
        .filter_map(|line| line.strip_prefix("    - from: "))
        .collect();
    // Each has the plugin, the license, and every Linux binary that is not the plugin itself.
    let archives = programs.len() + plugins.len();
    assert_eq!(
        files.len(),
        archives * (2 + programs.len()) - programs.len()
    );
    for file in files {
        let archive = format!("{}.tar.gz", file.split_once('/').unwrap().0);
        output(
            Command::new("tar")
                .args(["-tf", &archive, file])
                .current_dir(&dir),
        )
        .unwrap();
    }
    let path = dir.path().join("lifeboat.yaml");
    std::fs::write(&path, manifest).unwrap();
    let valid = output(
        Command::new(validate)
            .arg("-skip-install")
            .arg("-manifest")
            .arg(path),
    );
    valid.unwrap();
}

/// Returns a page's `sh` code blocks whose label, after `sh`, is one of `places`.
fn commands(page: &str, places: &[&str]) -> String {
    let text = std::fs::read_to_string(root().join("docs").join(page)).unwrap();
    let blocks = text.split("```sh").skip(1).filter_map(|block| {
        let (place, rest) = block.split_once('\n')?;
        places
            .contains(&place.trim())
            .then(|| rest.split("```").next())?
    });
    blocks.collect()
}

#[test]
fn the_first_commands_of_the_readme_install_a_release() {
    installs_a_release(&commands("../README.md", &["release"]));
}

#[test]
fn the_installation_guide_installs_a_release() {
    let guide = "how-to/install.md";
    let in_cluster = commands(guide, &[""]);
    let apply = in_cluster.lines().next().unwrap();
    installs_a_release(&(commands(guide, &["release"]) + apply));
}

/// Checks that the commands install the binary and the plugin, push the image and apply the manifests.
fn installs_a_release(commands: &str) {
    if Command::new("skopeo").arg("-v").output().is_err() {
        test_support::requirement::skip("skopeo not found: install Debian package skopeo");
        return;
    }
    let Some(registry) = require_tool(REGISTRY) else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let Some(programs) = programs(dir.path()) else {
        return;
    };
    let place = |name: &str| {
        let place = dir.path().join(name);
        std::fs::create_dir(&place).unwrap();
        place
    };
    let [release, files, bin] = ["release", "registry", "bin"].map(place);
    make(&programs, &[], &unsigned(), &release).unwrap();
    let registry = TestRegistry::start(
        Command::new(registry),
        "127.0.0.1",
        &files,
        RegistryAccess::WithPassword,
    );
    let commands = commands
        .replace("target/release-0.1.0", &release.display().to_string())
        .replace("registry.example", &registry.address)
        .replace("/usr/local/bin", &bin.display().to_string());
    // This test has no cluster, so capture what would be applied.
    let kubectl =
        "kubectl() { if [ $1 = apply ]; then cat > applied.yaml; else kubectl-$1 --version; fi; }";
    let mut bash = Command::new("bash");
    let path = std::env::var("PATH").unwrap();
    bash.args(["-e", "-o", "pipefail", "-c"])
        .arg(format!("sudo() {{ \"$@\"; }}\n{kubectl}\n{commands}"))
        .current_dir(dir.path())
        .env("PATH", format!("{}:{path}", bin.display()))
        .env("SSL_CERT_FILE", &registry.ca)
        .env("REGISTRY_AUTH_FILE", &registry.login);
    let printed = output(&mut bash).unwrap();
    assert!(printed.contains(VERSION), "{printed}");
    let applied = std::fs::read_to_string(dir.path().join("applied.yaml")).unwrap();
    let image = format!("image: {}/etcd-lifeboat:{VERSION}\n", registry.address);
    assert!(applied.contains(&image), "{applied}");
}

/// Verifies an image's signature as `cosign verify --key` does, finding it by the image's digest.
const VERIFY_IMAGE: &str = r#"
image=$MIRROR/etcd-lifeboat
digest=$(skopeo inspect --format '{{.Digest}}' "docker://$image:0.1.0")
skopeo copy --quiet "docker://$image:${digest/:/-}.sig" dir:signature
payload=signature/$(jq -r '.layers[0].digest' signature/manifest.json | cut -d: -f2)
jq -r '.layers[0].annotations["dev.cosignproject.cosign/signature"]' signature/manifest.json | base64 -d > signed
openssl dgst -sha256 -verify "$KEYS/image.pub" -signature signed "$payload"
[ "$(jq -r '.critical.image["docker-manifest-digest"]' "$payload")" = "$digest" ]
grep "^Image: registry.example/etcd-lifeboat:0.1.0@$digest$" README.txt
"#;

#[test]
fn a_release_is_verified_and_copied_to_a_registry_as_the_pages_say() {
    for program in ["minisign", "skopeo", "openssl", "jq"] {
        if Command::new(program).arg("-v").output().is_err() {
            test_support::requirement::skip(&format!("no {program}: apt-get install {program}"));
            return;
        }
    }
    let Some(registry) = require_tool(REGISTRY) else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let Some(programs) = programs(dir.path()) else {
        return;
    };
    let place = |name: &str| dir.path().join(name);
    let bash = |folder: &str, script: &str| {
        let mut bash = Command::new("bash");
        bash.args(["-e", "-o", "pipefail", "-c", script]);
        bash.current_dir(place(folder)).env("KEYS", place("keys"));
        bash
    };
    for folder in ["keys", "release", "registry", "site"] {
        std::fs::create_dir(place(folder)).unwrap();
    }
    let generate = "minisign -G -W -p files.pub -s files.key
        openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out image.key
        openssl pkey -in image.key -pubout -out image.pub";
    output(&mut bash("keys", generate)).unwrap();
    let signed = Args {
        file_key: Some(place("keys/files.key")),
        image_key: Some(place("keys/image.key")),
        ..unsigned()
    };
    make(&programs, &[], &signed, &place("release")).unwrap();

    let registry = TestRegistry::start(
        Command::new(registry),
        "127.0.0.1",
        &place("registry"),
        RegistryAccess::WithPassword,
    );
    let own = format!("{}/tools", registry.address);
    let offline = commands("how-to/air-gapped.md", &["", "signed"]);
    let offline = offline.replace("registry.example/tools", &own);
    let verify = commands("how-to/verify-release.md", &["files"]);
    let verify = format!("cp $KEYS/files.pub etcd-lifeboat.pub\n{verify}");
    let site = |script: &str| {
        let mut bash = bash("site", script);
        bash.env("SSL_CERT_FILE", &registry.ca);
        output(bash.env("REGISTRY_AUTH_FILE", &registry.login))
    };
    let archive = format!("etcd-lifeboat-{VERSION}-offline.tar");
    std::fs::rename(
        place("release").join(&archive),
        place("site").join(&archive),
    )
    .unwrap();
    site(&format!("{offline}\n{verify}\n{VERIFY_IMAGE}")).unwrap();

    // Tampering is detected.
    let folder = format!("cd etcd-lifeboat-{VERSION}\n");
    site(&format!("{folder} echo >> CHANGELOG.md")).unwrap();
    let error = site(&format!("{folder}{verify}")).unwrap_err().to_string();
    assert!(error.contains("computed checksum did NOT match"), "{error}");
    let forge = "sha256sum CHANGELOG.md > SHA256SUMS\n";
    let error = site(&format!("{folder}{forge}{verify}")).unwrap_err();
    let error = error.to_string();
    assert!(error.contains("Signature verification failed"), "{error}");
}

/// Reads a bill of materials with the library of its format, and prints what is wrong with it.
const VALIDATE: &str = r#"
import sys
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
from spdx_tools.spdx.parser.parse_anything import parse_file
from spdx_tools.spdx.validation.document_validator import validate_full_spdx_document
cyclonedx, spdx = sys.argv[1:]
print(JsonStrictValidator(SchemaVersion.V1_5).validate_str(open(cyclonedx).read()) or "valid")
print([message.validation_message for message in validate_full_spdx_document(parse_file(spdx))] or "valid")
"#;

#[test]
fn bills_of_materials_are_valid() {
    let libraries = [
        "-c",
        "from importlib.util import find_spec; \
         assert all(map(find_spec, ['cyclonedx', 'jsonschema', 'spdx_tools']))",
    ];
    if output(Command::new("python3").args(libraries)).is_err() {
        test_support::requirement::skip(
            "no validators: run `pip install 'cyclonedx-python-lib[json-validation]' spdx-tools`",
        );
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let source = CheckoutInfo::read().unwrap();
    // Windows has the most unusual license expressions.
    for triple in [dist::TARGETS[0].triple, plugins::TARGETS[0].triple] {
        let linked = linked(triple).unwrap();
        let has = |name: &str| linked.iter().any(|one| one.name == name);
        assert!(has("lifeboat") && has("ring") && has("tokio"), "{linked:?}");
        // These are build and test dependencies.
        assert!(!has("serde_derive") && !has("cc") && !has("test-support"));
        let sha256 = sha256(b"a program");
        for (name, text) in [
            ("x.cdx.json", cyclonedx(triple, &linked, &sha256).unwrap()),
            (
                "x.spdx.json",
                spdx(triple, &linked, &sha256, &source).unwrap(),
            ),
        ] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let files = ["x.cdx.json", "x.spdx.json"].map(|name| dir.path().join(name));
        let printed = output(Command::new("python3").args(["-c", VALIDATE]).args(files));
        assert_eq!(printed.unwrap(), "valid\nvalid\n");
    }
}

#[test]
fn the_licence_of_each_library_is_in_the_release() {
    let target = dist::TARGETS[0];
    let linked = linked(target.triple).unwrap();
    let path = PathBuf::new();
    let texts = licenses::of(&[ReleaseBinary { target, path }]).unwrap();
    for library in linked.iter().filter(|one| one.sha256.is_some()) {
        let name = format!("{} {}", library.name, library.version);
        assert!(texts.contains(&name), "{name}");
    }
    for text in [
        "Permission is hereby granted",
        "Copyright notices for The Rust Standard Library",
    ] {
        assert!(texts.contains(text), "{text}");
    }
}
