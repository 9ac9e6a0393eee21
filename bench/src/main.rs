//! Runs the floor server for the report, or one load for a script.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;

use clap::Parser;
use walser_bench::floor::{Floor, FloorOptions, follow};

/// A partition's file is overwritten from its start at this size.
const FILE_BYTES_MAX: u64 = 64 << 20;

#[derive(Parser)]
enum Command {
    /// Apply a workload, and print its outcome as JSON.
    Load {
        /// A node of the cluster.
        address: SocketAddr,
        /// The workload, as JSON.
        workload: String,
    },
    /// Receive, check, write, respond. A lower bound, not a product.
    Floor {
        /// Port on 127.0.0.1.
        #[arg(long)]
        port: u16,
        /// Directory for the partitions' files.
        #[arg(long)]
        dir: PathBuf,
        /// The address of a follower. With followers, every batch is synced.
        #[arg(long)]
        follower: Vec<SocketAddr>,
    },
    /// Receive, write, sync, respond: a follower of the floor server.
    Follower {
        /// Port on 127.0.0.1.
        #[arg(long)]
        port: u16,
        /// Directory for its file.
        #[arg(long)]
        dir: PathBuf,
    },
}

fn main() -> anyhow::Result<()> {
    let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
    match Command::parse() {
        Command::Load { address, workload } => {
            let outcome = walser_bench::run(&serde_json::from_str(&workload)?, address)?;
            serde_json::to_writer(std::io::stdout(), &outcome)?;
        }
        Command::Floor {
            port,
            dir,
            follower,
        } => {
            let options = FloorOptions {
                address: address(port),
                dir,
                file_bytes_max: FILE_BYTES_MAX,
            };
            let floor = Floor::bind(&options)?;
            match follower.is_empty() {
                true => floor.run()?,
                false => floor.with_followers(&follower, &options.dir)?.run()?,
            }
        }
        Command::Follower { port, dir } => follow(&TcpListener::bind(address(port))?, &dir)?,
    }
    Ok(())
}
