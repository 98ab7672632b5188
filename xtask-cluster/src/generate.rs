//! `cargo xtask generate`: files that come from the program's own types.

use crate::reference::{reference, reports};
use anyhow::{Context, Result, ensure};
use operator::install::manifests::{InstallOptions, Target, all};
use operator::install::policy_exceptions::{PolicyKind, kyverno_exceptions};
use serde_json::Value;
use xtask::command::root;

/// The template of the Helm chart.
const HELM_TEMPLATE: &str = "deploy/helm/etcd-lifeboat/templates/all.yaml";
/// What each field of the custom resources means.
const REFERENCE: &str = "docs/reference.md";
const REPORTS: &str = "docs/reports.md";
/// What Kyverno's usual policies must allow.
const KYVERNO_EXCEPTIONS: &str = "deploy/policies/kyverno.yaml";
const KYVERNO_EXCEPTIONS_IN_CEL: &str = "deploy/policies/kyverno-validating-policies.yaml";

/// Writes them.
pub(crate) fn run() -> Result<()> {
    for (path, text) in files()? {
        std::fs::write(root().join(path), text).with_context(|| format!("write {path}"))?;
        println!("{path}");
    }
    Ok(())
}

fn files() -> Result<[(&'static str, String); 5]> {
    Ok([
        (HELM_TEMPLATE, helm_template()?),
        (REFERENCE, reference()),
        (REPORTS, reports()),
        (KYVERNO_EXCEPTIONS, kyverno(PolicyKind::ClusterPolicy)?),
        (
            KYVERNO_EXCEPTIONS_IN_CEL,
            kyverno(PolicyKind::ValidatingPolicy)?,
        ),
    ])
}

fn kyverno(kind: PolicyKind) -> Result<String> {
    let mut text =
        String::from("# Written by `cargo xtask generate`. docs/security.md explains it.\n");
    for exception in kyverno_exceptions(kind) {
        text += &format!("---\n{}", serde_saphyr::to_string(&exception)?);
    }
    Ok(text)
}

/// The clusters that the chart distinguishes, as its template names them.
const TARGETS: [(&str, Target); 4] = [
    ("kubernetes", Target::Kubernetes),
    ("microshift", Target::MicroShift),
    ("openshift", Target::OpenShift),
    ("openshift-etcd", Target::OpenShiftEtcd),
];

/// Which of them it is, its namespace, and the image, by the values of the chart.
const HEAD: &str = r#"# Written by `cargo xtask generate`.
{{- $target := "kubernetes" }}
{{- if .Values.microshift }}{{ $target = "microshift" }}{{ end }}
{{- if .Values.openshift }}{{ $target = ternary "openshift" "openshift-etcd" .Values.crds }}{{ end }}
{{- $namespace := ternary "openshift-etcd" "etcd-lifeboat" (eq $target "openshift-etcd") }}
{{- $image := .Values.image }}
{{- with .Values.registry }}{{ $image = printf "%s/%s" (trimSuffix "/" .) (last (splitList "/" $image)) }}{{ end }}
{{- with .Values.digest }}{{ $image = printf "%s@%s" (first (splitList "@" $image)) . }}{{ end }}
"#;

/// The same objects, as a template: what differs by what is asked for is in a condition.
fn helm_template() -> Result<String> {
    const IMAGE: &str = "IMAGE-OF-THE-CHART:VERSION";
    const REPOSITORY: &str = "IMAGE-OF-THE-CHART";
    const NAMESPACE: &str = "namespace-of-the-chart";
    const DIRECTORY: &str = "/directory-of-the-chart";
    const SECRET: &str = "secret-of-the-chart";
    let (argument, listed) = (
        format!("        - --node-directory={DIRECTORY}\n"),
        format!("\\\"{DIRECTORY}\\\","),
    );
    let objects = |target, monitoring| {
        all(&InstallOptions {
            image: IMAGE.into(),
            namespace: NAMESPACE.into(),
            target,
            crds: true,
            monitoring,
            node_directories: vec![DIRECTORY.into()],
            image_pull_secrets: vec![SECRET.into()],
        })
    };
    let with = TARGETS.map(|(name, target)| (name, objects(target, true)));
    let without = TARGETS.map(|(name, target)| (name, objects(target, false)));
    let mut distinct: Vec<&Value> = Vec::new();
    for object in with.iter().chain(&without).flat_map(|(_, all)| all) {
        if !distinct.contains(&object) {
            distinct.push(object);
        }
    }
    let mut text = String::from(HEAD);
    for object in distinct {
        // Templates of Prometheus and Grafana are none of Helm's.
        let yaml = serde_saphyr::to_string(object)?
            .replace("{{", "{{ `{{` }}")
            .replace(
                &argument,
                "{{- range .Values.nodeDirectories }}\n        - --node-directory={{ . }}\n{{- end }}\n",
            )
            .replace(
                &listed,
                r#"{{ range .Values.nodeDirectories }}\"{{ . }}\",{{ end }}"#,
            )
            // The same list in a block scalar, where quotes are not escaped.
            .replace(
                &format!("\"{DIRECTORY}\","),
                r#"{{ range .Values.nodeDirectories }}"{{ . }}",{{ end }}"#,
            )
            .replace(
                &format!("imagePullSecrets:\n- name: {SECRET}\n"),
                "{{- with .Values.imagePullSecrets }}\nimagePullSecrets:\n{{ toYaml . }}\n{{- end }}\n",
            )
            .replace(IMAGE, "{{ $image }}")
            // Without its version.
            .replace(
                REPOSITORY,
                "{{ regexReplaceAll \":[^/:]*$\" (first (splitList \"@\" $image)) \"\" }}",
            )
            .replace(NAMESPACE, "{{ $namespace }}");
        let names_in = |all: &[(&str, Vec<Value>)]| -> Vec<_> {
            let having = all.iter().filter(|(_, all)| all.contains(object));
            having.map(|(name, _)| format!("{name:?}")).collect()
        };
        let (names, names_without) = (names_in(&with), names_in(&without));
        let (names, monitoring) = match (names.is_empty(), names_without.is_empty()) {
            (false, true) => (names, Some(".Values.monitoring")),
            (true, _) => (names_without, Some("(not .Values.monitoring)")),
            _ => {
                ensure!(names == names_without, "no condition for {object}");
                (names, None)
            }
        };
        let mut conditions = Vec::new();
        if names.len() < TARGETS.len() {
            conditions.push(format!("(has $target (list {}))", names.join(" ")));
        }
        let text_of = |path: &str| object.pointer(path).and_then(Value::as_str);
        if text_of("/kind") == Some("CustomResourceDefinition") {
            // Helm refuses to install what exists already: an operator has created it, or an earlier installation has left it.
            let name = text_of("/metadata/name").unwrap_or_default();
            conditions.push(format!(
                r#".Values.crds (not (lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "{name}"))"#
            ));
        }
        conditions.extend(monitoring.map(String::from));
        text += &match conditions.is_empty() {
            true => format!("---\n{yaml}"),
            false => format!(
                "{{{{- if and {} }}}}\n---\n{yaml}{{{{- end }}}}\n",
                conditions.join(" ")
            ),
        };
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_generated_is_of_this_version() {
        for (path, text) in files().unwrap() {
            let written = std::fs::read_to_string(root().join(path)).unwrap_or_default();
            assert!(
                written == text,
                "{path} is not of this version: `cargo xtask generate` writes it anew"
            );
        }
    }
}
