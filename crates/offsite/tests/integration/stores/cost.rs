//! Tests the number of billable requests, from which `docs/how-to/offsite.md` calculates the price.

use super::{BACKUPS, Node, open};
use disk::progress::Silent;
use offsite::encryption::Recipients;
use offsite::format::Keep;
use offsite::upload::latest_backup::NodeCopies;
use test_support::http_server::HttpServer;
use test_support::object_stores::S3;

#[test]
fn a_copy_of_some_changes_takes_nine_lists_and_three_writes() {
    let node = Node::new();
    let Some(server) = S3::start(node.dir.path()) else {
        return;
    };
    let behind = server.address.clone();
    let counts = HttpServer::start(move |request| {
        let body = request.body();
        request.pass_on(&behind, &body)
    });
    let mut settings = server.settings();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", counts.address)));
    let store = open(&settings);
    let copies = NodeCopies {
        backup_path: &node.path("backups"),
        recipients: Some(&Recipients::read(&node.path("public")).unwrap()),
        keep: Keep::default(),
    };
    let newest = node.path("backups").join(BACKUPS[1]);
    let later = node.path("later");
    std::fs::rename(&newest, &later).unwrap();
    copies.copy(&*store, &Silent).unwrap();
    std::fs::rename(&later, &newest).unwrap();
    let looked = copies.check(&*store, &Silent).unwrap().copied;
    assert!(looked.existed, "a look sends no new backup");
    let first = counts.asked().len();
    copies.copy(&*store, &Silent).unwrap();

    let asked = counts.asked().split_off(first);
    let count = |is: &dyn Fn(&String) -> bool| asked.iter().filter(|what| is(what)).count();
    let lists = count(&|what| what.starts_with("GET") && what.contains("list-type=2"));
    let writes = count(&|what| what.starts_with("PUT"));
    assert_eq!((lists, writes), (9, 3), "{asked:#?}");
    assert_eq!(asked.len(), 12, "{asked:#?}");
}
