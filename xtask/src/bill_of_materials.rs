//! Generates CycloneDX 1.5 and SPDX 2.3 bills of materials for vulnerability and license scanners.

use crate::dependencies::{Dependency, runtime_libraries};
use crate::source::CheckoutInfo;
use anyhow::Result;
use serde_json::{Value, json};
use std::process::Command;
use xtask::command::output;

/// Rust's standard library, which no crate list includes.
struct StandardLibrary {
    version: String,
}

const STD_LICENSE: &str = "MIT OR Apache-2.0";
const OWN_LICENSE: &str = "Apache-2.0";

impl StandardLibrary {
    fn of_this_compiler() -> Result<Self> {
        let printed = output(Command::new("rustc").arg("--version"))?;
        let version = printed.split(' ').nth(1).unwrap_or_default().to_string();
        Ok(StandardLibrary { version })
    }
}

/// Renders a document that conforms to `bom-1.5.schema.json`.
pub(crate) fn cyclonedx(triple: &str, dependencies: &[Dependency], sha256: &str) -> Result<String> {
    let component = |dependency: &Dependency| {
        let Dependency { name, version, .. } = dependency;
        let mut component = json!({
            "type": "library",
            "name": name,
            "version": version,
            "licenses": [{"expression": dependency.license}],
        });
        if let Some((fields, sha256)) = component.as_object_mut().zip(dependency.sha256.as_ref()) {
            fields.insert("purl".into(), json!(purl(dependency)));
            let hash = json!([{"alg": "SHA-256", "content": sha256}]);
            fields.insert("hashes".into(), hash);
        }
        component
    };
    let std = StandardLibrary::of_this_compiler()?;
    let mut components: Vec<_> = dependencies.iter().map(component).collect();
    components.push(json!({
        "type": "library",
        "name": "rust-std",
        "version": std.version,
        "licenses": [{"expression": STD_LICENSE}],
    }));
    for (name, license) in runtime_libraries(triple) {
        components.push(json!({
            "type": "library",
            "name": name,
            "licenses": [{"expression": license}],
        }));
    }
    pretty(&json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": {
            "type": "application",
            "name": "etcd-lifeboat",
            "version": env!("CARGO_PKG_VERSION"),
            "licenses": [{"expression": OWN_LICENSE}],
            "hashes": [{"alg": "SHA-256", "content": sha256}],
        }},
        "components": components,
    }))
}

/// Renders an SPDX 2.3 document.
pub(crate) fn spdx(
    triple: &str,
    dependencies: &[Dependency],
    sha256: &str,
    source: &CheckoutInfo,
) -> Result<String> {
    let std = StandardLibrary::of_this_compiler()?;
    let package = |id: &str, name: &str, version: &str, license: &str, sha256: Option<&str>| {
        let mut package = json!({
            "SPDXID": id,
            "name": name,
            "downloadLocation": "NOASSERTION",
            "filesAnalyzed": false,
            "licenseConcluded": license,
            "licenseDeclared": license,
            "copyrightText": "NOASSERTION",
        });
        if let Some(fields) = package.as_object_mut() {
            if !version.is_empty() {
                fields.insert("versionInfo".into(), json!(version));
            }
            if let Some(sha256) = sha256 {
                let checksum = json!([{"algorithm": "SHA256", "checksumValue": sha256}]);
                fields.insert("checksums".into(), checksum);
            }
        }
        package
    };
    let version = env!("CARGO_PKG_VERSION");
    let program = "SPDXRef-program";
    let mut packages = vec![package(
        program,
        "etcd-lifeboat",
        version,
        OWN_LICENSE,
        Some(sha256),
    )];
    for dependency in dependencies {
        let Dependency {
            name,
            version,
            license,
            ..
        } = dependency;
        // An identifier may only contain letters, digits, periods and hyphens.
        let id = format!("SPDXRef-{name}-{version}").replace(['_', '+'], "-");
        let mut package = package(&id, name, version, license, dependency.sha256.as_deref());
        if let Some(fields) = package
            .as_object_mut()
            .filter(|_| dependency.sha256.is_some())
        {
            let reference = json!([{
                "referenceCategory": "PACKAGE-MANAGER",
                "referenceType": "purl",
                "referenceLocator": purl(dependency),
            }]);
            fields.insert("externalRefs".into(), reference);
        }
        packages.push(package);
    }
    packages.push(package(
        "SPDXRef-rust-std",
        "rust-std",
        &std.version,
        STD_LICENSE,
        None,
    ));
    for (name, license) in runtime_libraries(triple) {
        packages.push(package(&format!("SPDXRef-{name}"), name, "", license, None));
    }
    let relationship = |from: &str, kind: &str, to: &Value| json!({"spdxElementId": from, "relationshipType": kind, "relatedSpdxElement": to});
    let contained = packages.iter().skip(1);
    let mut relationships = vec![relationship(
        "SPDXRef-DOCUMENT",
        "DESCRIBES",
        &json!(program),
    )];
    relationships.extend(contained.map(|package| {
        let id = package.get("SPDXID").unwrap_or(&Value::Null);
        relationship(program, "CONTAINS", id)
    }));
    pretty(&json!({
        "spdxVersion": "SPDX-2.3",
        "dataLicense": "CC0-1.0",
        "SPDXID": "SPDXRef-DOCUMENT",
        "name": format!("etcd-lifeboat-{version}"),
        // The namespace only has to be unique.
        "documentNamespace": format!("https://etcd-lifeboat.invalid/spdx/{sha256}"),
        "creationInfo": {"created": source.time, "creators": ["Tool: etcd-lifeboat-xtask"]},
        "packages": packages,
        "relationships": relationships,
    }))
}

fn purl(dependency: &Dependency) -> String {
    format!("pkg:cargo/{}@{}", dependency.name, dependency.version)
}

fn pretty(value: &Value) -> Result<String> {
    Ok(serde_json::to_string_pretty(value)? + "\n")
}
