//! Tests the number of billable requests, from which `docs/how-to/offsite.md` calculates the price.

use super::{BACKUPS, Node, open};
use disk::progress::NoopMonitor;
use offsite::encryption::AgeRecipients;
use offsite::format::OffsiteRetention;
use offsite::upload::node_uploader::NodeUploader;
use test_support::http_server::HttpServer;
use test_support::object_stores::TestS3Server;

#[test]
fn incremental_upload_takes_nine_lists_and_three_writes() {
    let node = Node::new();
    let Some(server) = TestS3Server::start(node.dir.path()) else {
        return;
    };
    let behind = server.address.clone();
    let counts = HttpServer::start(move |request| {
        let body = request.body();
        request.forward(&behind, &body)
    });
    let mut settings = server.client_env();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", counts.address)));
    let store = open(&settings);
    let copies = NodeUploader {
        backup_path: &node.path("backups"),
        recipients: Some(&AgeRecipients::read(&node.path("public")).unwrap()),
        keep: OffsiteRetention::default(),
    };
    let newest = node.path("backups").join(BACKUPS[1]);
    let later = node.path("later");
    std::fs::rename(&newest, &later).unwrap();
    copies.upload_latest(&*store, &NoopMonitor).unwrap();
    std::fs::rename(&later, &newest).unwrap();
    let looked = copies
        .check_and_repair(&*store, &NoopMonitor)
        .unwrap()
        .outcome;
    assert!(looked.existed, "a look sends no new backup");
    let first = counts.requests().len();
    copies.upload_latest(&*store, &NoopMonitor).unwrap();

    let asked = counts.requests().split_off(first);
    let count = |is: &dyn Fn(&String) -> bool| asked.iter().filter(|what| is(what)).count();
    let lists = count(&|what| what.starts_with("GET") && what.contains("list-type=2"));
    let writes = count(&|what| what.starts_with("PUT"));
    assert_eq!((lists, writes), (9, 3), "{asked:#?}");
    assert_eq!(asked.len(), 12, "{asked:#?}");
}
