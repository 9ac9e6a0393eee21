//! `walser start` and `quickstart`: their output when they succeed and when they fail.

use std::io::Read;
use std::net::TcpListener;

use crate::support::{Broker, Sandbox, disk, finished, walser};

#[test]
fn a_broker_prints_its_address_and_stops_cleanly() {
    let sandbox = Sandbox::new("start");
    let broker = sandbox.start(&[]);
    assert!(
        broker.greeting.contains("is ready after"),
        "{}",
        broker.greeting
    );
    assert!(broker.greeting.contains("/data\n"), "{}", broker.greeting);
    let next = format!(
        "walser topic create hello --bootstrap-server {}",
        broker.address
    );
    assert!(broker.greeting.contains(&next), "{}", broker.greeting);
    assert_eq!(broker.stop(), Some(0));
}

#[test]
fn a_restart_keeps_topics_records_and_offsets() {
    let sandbox = Sandbox::new("restart");
    let broker = sandbox.start(&[]);
    broker.out(&["topic", "create", "t", "-c", "retention.ms=-1"]);
    broker.out_with(&["topic", "produce", "t"], "one\ntwo\n");
    assert_eq!(
        broker.out(&["topic", "consume", "t", "--group", "g", "--max", "1"]),
        "one\n"
    );
    assert_eq!(broker.stop(), Some(0));

    let broker = sandbox.start(&[]);
    assert_eq!(broker.out(&["topic", "consume", "t"]), "one\ntwo\n");
    assert_eq!(
        broker.out(&["topic", "consume", "t", "--group", "g"]),
        "two\n"
    );
    let described = broker.json(&["topic", "describe", "t"]);
    assert_eq!(described[0]["settings"]["retention.ms"], "-1");
    assert_eq!(broker.stop(), Some(0));
}

#[test]
fn acknowledged_records_survive_a_kill() {
    let sandbox = Sandbox::new("kill");
    let broker = sandbox.start(&[]);
    let input: String = (0..1000)
        .map(|number| format!("record {number}\n"))
        .collect();
    broker.out_with(&["topic", "produce", "t"], &input);
    broker.kill();
    let broker = sandbox.start(&[]);
    assert_eq!(broker.out(&["topic", "consume", "t"]), input);
}

#[test]
fn a_data_directory_in_use_is_refused() {
    let sandbox = Sandbox::new("second");
    let broker = sandbox.start(&[]);
    let data = sandbox.path("data");
    let second = sandbox.refused(&[
        "--data-dir",
        &data.to_string_lossy(),
        "--set",
        "listeners=PLAINTEXT://127.0.0.1:0",
    ]);

    assert_eq!(second.code, 7, "{second:?}");
    assert_eq!(second.err.lines().count(), 1, "{second:?}");
    assert!(second.err.contains("another process"), "{second:?}");
    // The first broker still works.
    broker.out(&["topic", "create", "t"]);
}

#[test]
fn a_directory_with_other_files_is_refused_and_unchanged() {
    let sandbox = Sandbox::new("foreign");
    disk().create_dir_all(&sandbox.path("data")).unwrap();
    sandbox.write("data/thesis.txt", "my thesis");
    let data = sandbox.path("data");
    let refused = sandbox.refused(&[
        "--data-dir",
        &data.to_string_lossy(),
        "--set",
        "listeners=PLAINTEXT://127.0.0.1:0",
    ]);
    assert_eq!(refused.code, 7, "{refused:?}");
    assert_eq!(refused.err.lines().count(), 1, "{refused:?}");
    assert_eq!(sandbox.names("data"), ["thesis.txt"]);
}

#[test]
fn an_error_names_the_directory_that_cannot_be_created() {
    let sandbox = Sandbox::new("unwritable");
    sandbox.write("file", "not a directory");
    let inside = sandbox.path("file").join("data");
    let refused = sandbox.refused(&[
        "--data-dir",
        &inside.to_string_lossy(),
        "--set",
        "listeners=PLAINTEXT://127.0.0.1:0",
    ]);
    assert_eq!(refused.code, 7, "{refused:?}");
    assert!(
        refused.err.contains(&*inside.to_string_lossy()),
        "{refused:?}"
    );
}

#[test]
#[cfg(feature = "http")]
fn a_listener_that_leaves_its_default_port_says_so() {
    let greeting = loop {
        let taken = TcpListener::bind("127.0.0.1:9644");
        let sandbox = Sandbox::new("moved");
        let broker = sandbox.start(&["--set", "rocketmq.listeners=127.0.0.1:0"]);
        // Another test's broker may have had the port, and ended meanwhile.
        if taken.is_ok() || !broker.greeting.contains(":9644/") {
            break broker.greeting.clone();
        }
    };
    assert!(
        greeting.contains("attention  port 9644 is taken, so http listens on "),
        "{greeting}"
    );
    assert!(!greeting.contains("so rocketmq listens"), "{greeting}");
}

#[test]
fn a_taken_port_ends_the_start_before_anything_is_written() {
    let sandbox = Sandbox::new("port");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let data = sandbox.path("data");
    let refused = sandbox.refused(&[
        "--data-dir",
        &data.to_string_lossy(),
        "--set",
        &format!("listeners=PLAINTEXT://127.0.0.1:{port}"),
    ]);
    assert_eq!(refused.code, 6, "{refused:?}");
    assert!(
        refused.err.contains(&format!("127.0.0.1:{port}")),
        "{refused:?}"
    );
    assert!(refused.err.contains("--port"), "{refused:?}");
    assert!(
        !disk().exists(&data),
        "the failed start created the directory"
    );

    let mut command = walser();
    command
        .args([
            "quickstart",
            "--exit",
            "--port",
            &port.to_string(),
            "--data-dir",
        ])
        .arg(&data);
    let refused = finished(command, "");
    assert_eq!(refused.code, 6, "{refused:?}");
    assert!(
        refused.err.contains("walser quickstart --port"),
        "{refused:?}"
    );
}

#[test]
fn wrong_settings_end_the_start_before_anything_is_written() {
    let sandbox = Sandbox::new("settings");
    let file = sandbox.write(
        "w.properties",
        "node.id=1\nlog.retenton.ms=5\nnum.partitions=0\n",
    );
    let file = file.to_string_lossy();
    let data = sandbox.path("data");
    let refused = sandbox.refused(&[
        "--config",
        &file,
        "--data-dir",
        &data.to_string_lossy(),
        "--set",
        "nod.id=5",
    ]);

    assert_eq!(refused.code, 2, "{refused:?}");
    assert_eq!(
        refused.err,
        format!(
            "error: {file}:2: there is no broker setting 'log.retenton.ms'; did you mean 'log.retention.ms'?\n\
             error: {file}:3: num.partitions cannot be '0': it takes a whole number, 1 or more\n\
             error: --set nod.id=5: there is no broker setting 'nod.id'; did you mean 'node.id'?\n"
        )
    );

    let refused = sandbox.refused(&["--set", "listeners=PLAINTEXT://0.0.0.0:0"]);
    assert_eq!(refused.code, 2, "{refused:?}");
    assert!(refused.err.contains("--insecure"), "{refused:?}");

    let refused = sandbox.refused(&["--config", "/nonexistent/walser.toml"]);
    assert_eq!(refused.code, 2, "{refused:?}");
    assert!(
        refused.err.contains("/nonexistent/walser.toml"),
        "{refused:?}"
    );
    assert!(
        !disk().exists(&data),
        "the failed start created the directory"
    );
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let sandbox = Sandbox::new("precedence");
    let file = sandbox.write(
        "w.toml",
        "num.partitions = 2\ndefault.replication.factor = 1\n[log.retention]\nms = 1000000\nbytes = 5\n",
    );
    let mut command = walser();
    command
        .args([
            "start",
            "--set",
            "listeners=PLAINTEXT://127.0.0.1:0",
            "--set",
            "num.partitions=4",
        ])
        .env("WALSER_NUM_PARTITIONS", "3")
        .env("WALSER_LOG_RETENTION_MS", "2000000")
        .env("WALSER_CONFIG", file)
        .arg("--data-dir")
        .arg(sandbox.path("data"));

    let broker = crate::support::Broker::spawn(command);
    broker.out(&["topic", "create", "t"]);
    assert_eq!(
        broker.json(&["topic", "describe", "t"])[0]["partitions"]
            .as_array()
            .unwrap()
            .len(),
        4
    );

    let settings = broker.json(&["config", "list", "--topic", "t"]);
    let value = |name: &str| {
        let all = settings.as_array().unwrap();
        all.iter().find(|entry| entry["setting"] == name).unwrap()["value"].clone()
    };
    assert_eq!(value("retention.ms"), "2000000");
    assert_eq!(value("retention.bytes"), "5");
}

#[test]
fn a_stock_server_properties_starts_a_broker() {
    let sandbox = Sandbox::new("stock");
    let data = sandbox.path("data");
    let file = sandbox.write(
        "server.properties",
        &format!(
            "process.roles=broker,controller\r\n\
             node.id=4\r\n\
             controller.quorum.bootstrap.servers=localhost:9093\r\n\
             listeners=PLAINTEXT://:9092,CONTROLLER://:9093\r\n\
             advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\r\n\
             controller.listener.names=CONTROLLER\r\n\
             num.io.threads=8\r\n\
             socket.send.buffer.bytes=102400\r\n\
             log.dirs={}\r\n\
             offsets.topic.replication.factor=1\r\n",
            data.display()
        ),
    );

    let mut command = walser();
    command
        .args(["start", "--port", "0", "--config"])
        .arg(file)
        .stderr(std::process::Stdio::piped());

    let mut broker = crate::support::Broker::spawn_as_is(command);
    let mut log = broker.take_stderr().unwrap();
    assert!(
        broker.address.starts_with("127.0.0.1:"),
        "{}",
        broker.address
    );

    broker.out(&["topic", "create", "t"]);
    let explained = broker.out(&["config", "explain", "node.id"]);
    assert!(
        explained.contains("in force     4 (file, environment or flag; broker 4 at "),
        "{explained}"
    );

    let explained = broker.json(&["config", "explain", "retention.ms"]);
    assert_eq!(explained[0]["value"], "604800000");
    assert_eq!(explained[0]["from"], "log.retention.hours=168, default");
    assert_eq!(broker.stop(), Some(0));

    let mut text = String::new();
    log.read_to_string(&mut text).unwrap();
    let warnings: Vec<&str> = text.lines().filter(|line| line.contains("WARN")).collect();
    assert_eq!(warnings.len(), 2, "{text}");
    assert!(
        warnings[0].contains("offsets.topic.replication.factor, socket.send.buffer.bytes"),
        "{text}"
    );
    assert!(warnings[1].contains("--insecure"), "{text}");
}

#[test]
fn each_listener_advertises_its_own_address() {
    let sandbox = Sandbox::new("listeners");
    let mut command = walser();
    command
        .args(["start", "--data-dir"])
        .arg(sandbox.path("data"))
        .env("CLUSTER_ID", "4L6g3nShT-eMCtK--X86sw")
        .env("KAFKA_NODE_ID", "1")
        .env("KAFKA_PROCESS_ROLES", "broker,controller")
        .env("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER")
        .env(
            "KAFKA_LISTENERS",
            "INSIDE://127.0.0.1:0,CONTROLLER://:9093,OUTSIDE://127.0.0.1:0",
        )
        .env(
            "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP",
            "INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT",
        )
        .env("KAFKA_HEAP_OPTS", "-Xmx1g")
        .env("KAFKA_PORT", "tcp://10.0.0.1:9092")
        .env("WALSER_SERVICE_HOST", "10.0.0.1")
        .env("WALSER_PORT", "tcp://10.0.0.1:9092")
        .env("WALSER_PORT_9092_TCP_ADDR", "10.0.0.1")
        .env("WALSER_SERVICE_PORT_KAFKA", "9092");

    let broker = crate::support::Broker::spawn(command);
    let addresses: Vec<&str> = broker.address.split(", ").collect();
    assert_eq!(addresses.len(), 2, "{}", broker.greeting);

    for address in addresses {
        let explained = broker.out(&["config", "explain", "cluster.id", "-b", address]);
        assert!(
            explained.contains(&format!("broker 1 at {address})")),
            "{explained}"
        );
        assert!(
            explained.contains("in force     4L6g3nShT-eMCtK--X86sw"),
            "{explained}"
        );
    }
}

#[test]
fn only_an_unoptimized_build_warns_of_itself() {
    let sandbox = Sandbox::new("build");
    let mut quickstart = walser();
    quickstart
        .args(["quickstart", "--exit", "--port=0", "--records=1"])
        .current_dir(sandbox.path(""));

    let broker = sandbox.start(&[]);
    let bench = broker.run(&["bench", "produce", "--records=1"]);

    for out in [&finished(quickstart, "").out, &broker.greeting, &bench.err] {
        let warns = out.contains("not for measuring or production") && out.contains("--release");
        assert_eq!(warns, cfg!(debug_assertions), "{out}");
    }
}

#[test]
fn quickstart_works_twice_in_the_same_directory() {
    let sandbox = Sandbox::new("quickstart");
    for beginning in ["created topic 'quickstart'", "found topic 'quickstart'"] {
        let mut command = walser();
        command
            .args([
                "quickstart",
                "--exit",
                "--port",
                "0",
                "--records",
                "2000",
                "--data-dir",
            ])
            .arg(sandbox.path("data"));
        let done = finished(command, "");
        assert_eq!(done.code, 0, "{done:?}");
        for part in [
            beginning,
            "sent 2,000 records",
            "read 2,000 records",
            "records/s",
        ] {
            assert!(done.out.contains(part), "no '{part}' in {done:?}");
        }
        assert_eq!(done.err, "", "{done:?}");
    }
}

#[test]
fn quickstarts_share_a_folder_with_each_other_and_with_a_broker() {
    let sandbox = Sandbox::new("quickstarts");
    let run = |options: &[&str], parts: &[&str]| {
        let mut command = walser();
        command
            .args(["quickstart", "--exit", "--port", "0", "--records", "10"])
            .args(options);
        command.current_dir(sandbox.path(""));
        let done = finished(command, "");
        assert_eq!((done.code, done.err.as_str()), (0, ""), "{done:?}");
        assert!(parts.iter().all(|part| done.out.contains(part)), "{done:?}");
    };

    for nodes in ["3", "2"] {
        run(
            &["--nodes", nodes],
            &["3 brokers are ready", "none is missing"],
        );
    }

    let mut command = walser();
    command
        .args(["start", "--port", "0"])
        .current_dir(sandbox.path(""));
    let broker = crate::support::Broker::spawn_as_is(command);
    run(&[], &["using ./walser-quickstart", "console    http://"]);

    let mut command = walser();
    command.args([
        "start",
        "--port",
        "0",
        "--data-dir",
        "second",
        "--join",
        &broker.address,
    ]);
    command.current_dir(sandbox.path(""));
    drop((crate::support::Broker::spawn_as_is(command), broker));
    run(&[], &["using ./walser-quickstart"]);
}

#[test]
fn a_command_without_a_broker_fails_with_advice() {
    let free = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let mut command = walser();
    command.args(["topic", "list", "-b", &free.to_string()]);
    let done = finished(command, "");
    assert_eq!((done.code, done.out.as_str()), (3, ""), "{done:?}");
    assert!(done.err.contains("walser quickstart"), "{done:?}");

    let sandbox = Sandbox::new("advice");
    let file = sandbox.write("client.properties", "security.protocol=PLAINTEXT\n");
    for verb in [["topic", "list"], ["cluster", "check"]] {
        let mut command = walser();
        command
            .args(verb)
            .args(["-b", &free.to_string(), "--command-config"])
            .arg(&file);
        let done = finished(command, "");
        assert_eq!(done.code, 3, "{done:?}");
        assert!(done.err.contains("Start it, or name another"), "{done:?}");
    }
}

#[test]
fn only_listeners_on_a_default_host_answer_on_both_loopback_addresses() {
    let sandbox = Sandbox::new("loopbacks");
    let answers_on_ipv6 = |address: &str| {
        let (_, port) = address.rsplit_once(':').unwrap();
        let mut command = walser();
        command.args(["topic", "list", "-b", &format!("[::1]:{port}")]);
        finished(command, "").code == 0
    };

    let mut command = walser();
    command
        .args(["start", "--port", "0", "--data-dir"])
        .arg(sandbox.path("default"));
    let default = Broker::spawn(command);
    assert!(
        default.address.starts_with("127.0.0.1:"),
        "{}",
        default.address
    );
    assert!(answers_on_ipv6(&default.address));

    // ACLs and quotas see the same address as the list of connections.
    let on_ipv6 = default.address.replace("127.0.0.1", "[::1]");
    let connections = default.out(&["connection", "list", "-b", &on_ipv6]);
    assert!(
        connections.contains("127.0.0.1") && !connections.contains("::1"),
        "{connections}"
    );

    let named = sandbox.start(&[]);
    assert!(!answers_on_ipv6(&named.address));
}
