//! Tests how a migration rewrites owner references.

use super::*;

#[test]
fn job_always_has_an_owner_and_one_controller() {
    let owner = |uid: &str, controller| OwnerReference {
        uid: uid.into(),
        controller,
        ..OwnerReference::default()
    };
    let (old, copy) = ("old".to_string(), owner("new", None));
    let copies = HashMap::from([(&old, &copy)]);
    let before = [owner("old", Some(true)), owner("a node", None)];
    let both = migrated_owners(&before, &copies, false);
    assert_eq!(
        both,
        [before[0].clone(), before[1].clone(), owner("new", None)]
    );
    assert_eq!(migrated_owners(&both, &copies, false), both);
    let after = [owner("a node", None), owner("new", Some(true))];
    assert_eq!(migrated_owners(&both, &copies, true), after);
    assert_eq!(migrated_owners(&before, &copies, true), after);
    assert_eq!(migrated_owners(&after, &copies, true), after);
}
