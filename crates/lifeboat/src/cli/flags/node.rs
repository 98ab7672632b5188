//! Defines the flags that describe the node and its etcd.

use crate::cli::flags::etcd_connection::ConnectionArgs;
use backup::node_discovery::NodeDiscoveryOptions;
use policy::size_parser::{MIB, parse_size};
use policy::source_selection::SourceSetting;
use std::path::PathBuf;

/// Flags that describe the node and its etcd.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Node")]
pub(crate) struct NodeArgs {
    /// Endpoint of the etcd member on this node. If you list several, the local one is used
    /// [default: discovered from the node's files]
    #[arg(long, value_name = "ENDPOINT[,…]", env = "ETCDCTL_ENDPOINTS")]
    endpoints: Option<String>,
    /// Path at which the node's root filesystem is mounted
    #[arg(long, value_name = "DIR", default_value = "/")]
    pub(crate) host_root: PathBuf,
    /// Directory of control-plane files to archive with each backup [default: discovered from the
    /// node's files]
    #[arg(long, value_name = "DIR")]
    config_dir: Option<PathBuf>,
    /// Node name to record in each backup's metadata [default: the hostname]
    #[arg(long, value_name = "NAME", env = "NODE_NAME")]
    node_name: Option<String>,
    /// How to take the snapshot
    #[arg(long, value_enum, default_value = "auto")]
    source: SnapshotSourceArg,
    /// Data directory of the etcd member on this node [default: discovered from the node's files]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Read rate limit for verifying the snapshot, in MiB/s or with a unit; does not apply to
    /// taking the snapshot
    #[arg(long, value_name = "SIZE", value_parser = crate::cli::flags::parse_bandwidth)]
    max_bandwidth: Option<u64>,
    /// Minimum free space to leave on the disk, in MiB or with a unit, such as 10GiB [default: 15%
    /// of the disk, up to 10 GiB]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| parse_size(text, Some(MIB)))]
    min_free: Option<u64>,
    // Last, because its help heading would also apply to any flags that follow it.
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Source of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum SnapshotSourceArg {
    /// Copy etcd's database file if that is safe, and stream the snapshot otherwise.
    Auto,
    /// Stream the snapshot from the member.
    Stream,
    /// Like `auto`, but fail if the database file is unreadable.
    File,
}

impl NodeArgs {
    /// Converts the flags without reading the node's files.
    pub(crate) fn options(&self) -> Result<NodeDiscoveryOptions, String> {
        Ok(NodeDiscoveryOptions {
            endpoints: self.endpoints.clone(),
            connection: self.connection.to_connection(String::new())?,
            host_root: self.host_root.clone(),
            config_dir: self.config_dir.clone(),
            node_name: self.node_name.clone(),
            source: match self.source {
                SnapshotSourceArg::Auto => SourceSetting::Auto,
                SnapshotSourceArg::Stream => SourceSetting::Stream,
                SnapshotSourceArg::File => SourceSetting::File,
            },
            data_dir: self.data_dir.clone(),
            max_bytes_per_s: self.max_bandwidth,
            reserve_bytes: self.min_free,
        })
    }
}
