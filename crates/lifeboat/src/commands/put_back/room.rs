//! Whether etcd has room for what comes back: a full one refuses every write.

use crate::cli::output;
use crate::commands::objects::in_cluster::NodesArgs;
use kube::Client;
use object_restore::plan::{Action, Plan};
use queries::line::Line;
use queries::remote::command;

/// Less than this fits nearly always, and to ask takes time.
const MIN_BYTES: u64 = 1 << 20;

/// What to do first, if these objects would fill etcd.
pub(super) async fn too_large(nodes: &NodesArgs, client: &Client, plan: &Plan) -> Option<String> {
    let new = plan
        .items
        .iter()
        .filter(|item| item.action == Action::Create);
    let bytes: u64 = new.map(|item| item.object.to_string().len() as u64).sum();
    if bytes < MIN_BYTES {
        return None;
    }
    let lines = nodes.ask(client, &command::top()).await.ok()?;
    let room = lines.iter().find_map(|line| match line {
        Line::Top(top) => top.database.as_ref()?.room_bytes(),
        _ => None,
    })?;
    (bytes > room).then(|| {
        format!(
            "warning: restoring these objects requires about {}, but etcd has only {} available \
             and will reject all writes once it is full. Restore fewer objects, or free up space \
             first with `kubectl lifeboat space`",
            output::bytes(bytes),
            output::bytes(room)
        )
    })
}
