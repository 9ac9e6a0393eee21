//! Starts a broker inside this program, and serves until you press Enter:
//! `cargo run --example embedded [FOLDER]`.

use walser::{Options, StartError};

fn main() -> Result<(), StartError> {
    let options = std::env::args_os()
        .nth(1)
        .map_or_else(Options::temporary, Options::in_folder);
    let broker = options.set("num.partitions", "3").start()?;
    println!("Kafka clients connect to {}", broker.bootstrap());
    if let Some(url) = broker.console() {
        println!("the console is at {url}");
    }
    println!("Enter stops the broker");
    let _ = std::io::stdin().read_line(&mut String::new());
    broker.stop()
}
