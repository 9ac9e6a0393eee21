//! `walser-bench floor`: runs the floor server for the report.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Parser;
use walser_bench::floor::{Floor, FloorOptions};

/// A partition's file is overwritten from its start at this size.
const FILE_BYTES_MAX: u64 = 64 << 20;

#[derive(Parser)]
enum Verb {
    /// Receive, check, write, respond. A lower bound, not a product.
    Floor {
        /// Port on 127.0.0.1.
        #[arg(long)]
        port: u16,
        /// Directory for the partitions' files.
        #[arg(long)]
        dir: PathBuf,
    },
}

fn main() -> anyhow::Result<()> {
    let Verb::Floor { port, dir } = Verb::parse();
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    Floor::bind(&FloorOptions { address, dir, file_bytes_max: FILE_BYTES_MAX })?.run()?;
    Ok(())
}
