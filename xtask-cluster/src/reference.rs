//! `docs/reference.md` and `docs/node-backup.md`: what each field of the custom resources means.

use cluster_api::group::Group;
use cluster_api::resources;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray,
};
use std::collections::BTreeMap;

const HEAD: &str = "<!-- Written by `cargo xtask generate`. -->
# Fields of the custom resources

`kubectl explain` shows the same, with the types. In legacy installations, [the API groups differ](old-api-groups.md).
";

const STATUS_HEAD: &str = "<!-- Written by `cargo xtask generate`. -->
# What a cluster reports

The `status` of the custom resources, for programs. `kubectl lifeboat status` and `list` show it to people.
";

type Fields = BTreeMap<String, JSONSchemaProps>;

/// The page of what people write.
pub(crate) fn reference() -> String {
    page(HEAD, "spec")
}

/// The page of what the operator and the nodes write.
pub(crate) fn reports() -> String {
    page(STATUS_HEAD, "status")
}

fn page(head: &str, part: &str) -> String {
    let mut text = String::from(head);
    for definition in resources::crds(Group::Lifeboat) {
        let names = &definition.spec.names;
        for version in &definition.spec.versions {
            let schema = version.schema.as_ref();
            let Some(schema) = schema.and_then(|schema| schema.open_api_v3_schema.as_ref()) else {
                continue;
            };
            let part_schema = schema.properties.iter().flatten();
            let mut found = part_schema.filter(|(name, _)| *name == part);
            let Some(fields) = found.find_map(|(_, schema)| schema.properties.as_ref()) else {
                continue;
            };
            let about = schema.description.as_deref().unwrap_or_default();
            text += &format!(
                "\n## {} (`{}/{}`)\n\n{about}\n{}",
                names.kind,
                definition.spec.group,
                version.name,
                tables(part, fields)
            );
        }
    }
    text
}

/// The table of a part, and one more for each object that is in several of its fields.
fn tables(part: &str, fields: &Fields) -> String {
    let mut objects = Vec::new();
    collect_objects("", fields, &mut objects);
    let mut shared: Vec<(&Fields, Vec<String>)> = Vec::new();
    for (path, object) in objects {
        match shared.iter_mut().find(|(known, _)| *known == object) {
            Some((_, paths)) => paths.push(path),
            None => shared.push((object, vec![path])),
        }
    }
    shared.retain(|(_, paths)| paths.len() > 1);
    let known: Vec<_> = shared.iter().map(|(object, _)| *object).collect();
    let mut text = table(&format!("`{part}`"), fields, &known);
    for (object, paths) in &shared {
        let paths: Vec<_> = paths.iter().map(|path| format!("`{path}`")).collect();
        text += &table(&format!("in each of {}", paths.join(", ")), object, &[]);
    }
    text
}

fn table(title: &str, fields: &Fields, shared: &[&Fields]) -> String {
    let mut rows = String::new();
    add_rows("", fields, shared, &mut rows);
    format!("\n| {title} | meaning |\n|---|---|\n{rows}")
}

/// The schema of a field, or of the items of a list, and what follows its name.
fn inner(schema: &JSONSchemaProps) -> (&JSONSchemaProps, &'static str) {
    match &schema.items {
        Some(JSONSchemaPropsOrArray::Schema(items)) => (items, "[]"),
        _ => (schema, ""),
    }
}

/// The fields of an object that are described here. Conditions are Kubernetes' own.
fn own_fields<'s>(name: &str, schema: &'s JSONSchemaProps) -> Option<&'s Fields> {
    let fields = inner(schema).0.properties.as_ref();
    fields.filter(|fields| !fields.is_empty() && name != "conditions")
}

fn collect_objects<'s>(prefix: &str, fields: &'s Fields, objects: &mut Vec<(String, &'s Fields)>) {
    for (name, schema) in fields {
        if let Some(inside) = own_fields(name, schema) {
            let path = format!("{prefix}{name}{}", inner(schema).1);
            objects.push((path.clone(), inside));
            collect_objects(&format!("{path}."), inside, objects);
        }
    }
}

fn add_rows(prefix: &str, fields: &Fields, shared: &[&Fields], rows: &mut String) {
    for (name, schema) in fields {
        let (inner, list) = inner(schema);
        let path = format!("{prefix}{name}{list}");
        let about = schema.description.as_deref().unwrap_or_default();
        let about = about.split_whitespace().collect::<Vec<_>>().join(" ");
        let minimum = inner.minimum.map(|minimum| format!(" At least {minimum}."));
        let minimum = minimum.unwrap_or_default();
        let values: Vec<_> = inner.enum_.iter().flatten().map(|one| &one.0).collect();
        let values: Vec<_> = values.iter().map(|value| format!("`{value}`")).collect();
        let values = match values.is_empty() {
            true => String::new(),
            false => format!(" One of {}.", values.join(", ")),
        };
        let inside = own_fields(name, schema).filter(|inside| !shared.contains(inside));
        // The fields of an object say what it is for.
        if inside.is_none() || !list.is_empty() {
            *rows += &format!("| `{path}` | {about}{minimum}{values} |\n");
        }
        if let Some(inside) = inside {
            add_rows(&format!("{path}."), inside, shared, rows);
        }
    }
}
