//! Searches by key and id give the same results with an index and without, through a failover and
//! lost files.

use serde_json::{Value, json};

use crate::operator::fleet::{Fleet, until};
use crate::support::disk;

/// The record with each number. A third of them have the RocketMQ key `hot`, and half of them an
/// id.
fn line(number: i64) -> String {
    let mut headers = json!({ "rocketmq.tag": format!("tag{}", number % 5) });
    if number % 3 == 0 {
        headers["rocketmq.key"] = json!("hot");
    }
    if number % 2 == 0 {
        headers["rocketmq.id"] = json!(format!("id{number}"));
    }

    let record = json!({
        "key": format!("k{}", number % 400), "value": format!("{number:0300}"), "headers": headers,
        "partition": number % 7 % 2, "timestamp": 1_700_000_000_000 + number,
    });
    format!("{record}\n")
}

fn runs(fleet: &Fleet, node: i32) -> Vec<String> {
    let names = disk()
        .read_dir(&fleet.folder(node).join("t-0"))
        .unwrap_or_default();
    names
        .into_iter()
        .map(|it| it.name)
        .filter(|it| it.ends_with(".keys"))
        .collect()
}

fn api(fleet: &Fleet, node: i32, query: &str) -> Value {
    let answer = fleet.get(
        node,
        &format!("/api/v1/topics/t/records?budget_ms=10000&{query}"),
    );
    serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
}

/// The records of all pages.
fn pages(fleet: &Fleet, node: i32, query: &str) -> String {
    let mut page = api(fleet, node, query);
    let mut records = Vec::new();
    loop {
        records.append(page["records"].as_array_mut().unwrap());
        let Some(cursor) = page["cursor"].as_str() else {
            return json!(records).to_string();
        };
        page = api(fleet, node, &format!("{query}&cursor={cursor}"));
    }
}

fn results(fleet: &Fleet, node: i32, derived: &str) -> Vec<String> {
    let lines = [
        "t --key k7".to_owned(),
        "t --key hot --max 1000 -o json".to_owned(),
        "t:1 --key hot --tag tag2 --from 100 --until 400".to_owned(),
        "t --id id1198 -o json".to_owned(),
        format!("t --id {derived}"),
    ];

    let queries = [
        "key=k7&limit=2",
        "key=k8&from=start&limit=1",
        "key=k9&contains=409",
        "id=id6",
    ];
    let mut all = Vec::from_iter(lines.map(|it| fleet.out(node, &format!("message find {it}"))));
    all.extend(queries.map(|query| pages(fleet, node, query)));
    all.push(pages(fleet, node, &format!("id={derived}")));
    assert!(all.iter().all(|it| it.contains("0000")), "{all:?}");
    assert_eq!(
        pages(fleet, node, "key=hot"),
        "[]",
        "the API's key is the record key"
    );
    assert_eq!(
        fleet.run(node, "message find t --key id6").code,
        5,
        "an id is no key"
    );
    all
}

#[test]
fn the_index_changes_no_result_and_is_built_again() {
    let mut fleet = Fleet::of(3, &[]);
    fleet.out(1, "topic create t -p 2 -c retention.ms=-1");
    let lines: String = (0..1200).map(line).collect();
    assert_eq!(fleet.run_with(1, "topic produce t --json", &lines).code, 0);
    let found = fleet.out(1, "message find t --key k7 -o json");
    let found: Value = serde_json::from_str(found.lines().nth(1).unwrap()).unwrap();
    let derived = found["id"].as_str().unwrap();
    let scanned = results(&fleet, 1, derived);
    assert_eq!(scanned[1].lines().count(), 400);

    fleet.out(1, "topic alter t -c key.index.enable=true");
    until("all replicas have an index", || {
        (1..=3).all(|node| !runs(&fleet, node).is_empty())
    });
    assert_eq!(results(&fleet, 1, derived), scanned);
    assert_eq!(api(&fleet, 2, "key=k7")["scanned"]["records"], 3);
    // Only the index is sure to find the oldest of all partitions.
    let oldest = fleet.run(3, "message find t --key hot --max 150 -o json");
    assert!(
        oldest.out.lines().eq(scanned[1].lines().take(150)),
        "{oldest:?}"
    );
    assert!(oldest.err.contains("more than 150 matches"), "{oldest:?}");

    let [leader, next, other] = fleet.replicas("t");
    fleet.kill(&[leader]);
    let run = fleet.folder(next).join("t-0").join(&runs(&fleet, next)[0]);
    disk().replace(&run, b"damaged").unwrap();
    until("both partitions have a leader", || {
        fleet.run(other, "message find t --key k7").code == 0
    });
    assert_eq!(results(&fleet, other, derived), scanned);
    until("the run is whole again", || {
        disk().read(&run, 1 << 20).is_ok_and(|it| it.len() > 1000)
    });

    fleet.out(other, "topic alter t -c key.index.enable=false");
    fleet.start(&[leader]);
    until("the files are gone", || {
        (1..=3).all(|node| runs(&fleet, node).is_empty())
    });
}
