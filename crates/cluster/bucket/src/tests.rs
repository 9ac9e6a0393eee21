//! The settings of a bucket, and the directory. `compat/tools/tiers` has a real S3 server.

use access::Secret;
use config::BucketCredentials;
use env::sim::{CrashLoss, Sim};

use super::*;

mod stores;

fn config(url: &str) -> BucketConfig {
    let login = BucketCredentials::Keys("id".to_owned(), Secret::new("secret"));
    BucketConfig {
        credentials: login,
        ..BucketConfig::from_url(url)
    }
}

#[test]
fn wrong_settings_are_named() {
    let env = Sim::new(1).env();
    for url in ["s3://bucket", " S3://bucket/a/b/ ", "file:///mnt/archive"] {
        assert!(Bucket::open(&env, &config(url)).is_ok(), "{url}");
    }

    for (url, words) in [
        ("bucket", "s3://BUCKET"),
        ("file://mnt", "three slashes"),
        ("s3://a:b@c", "only letters"),
        ("s3://a/../b", "prefix"),
    ] {
        assert!(
            Bucket::open(&env, &config(url))
                .unwrap_err()
                .contains(words),
            "{url}"
        );
    }

    let endpoint = Some("minio:9000".to_owned());
    assert!(
        Bucket::open(
            &env,
            &BucketConfig {
                endpoint,
                ..config("s3://a")
            }
        )
        .unwrap_err()
        .contains("https://")
    );
}

#[test]
fn half_a_login_never_leads_to_the_metadata_address() {
    for given in [
        "",
        "AWS_ACCESS_KEY_ID",
        "AWS_ROLE_ARN",
        "AWS_SESSION_TOKEN",
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    ] {
        let variable = |name: &str| Some(if name == given { "x" } else { " " }.to_owned());
        assert!(
            s3::credential_settings(&BucketCredentials::Environment, &variable).is_err(),
            "{given}"
        );
    }
    assert!(
        s3::credential_settings(
            &BucketCredentials::Keys(String::new(), Secret::default()),
            &|_| Some("x".to_owned())
        )
        .is_err()
    );
}

#[tokio::test]
async fn a_directory_keeps_its_objects_through_a_power_cut() {
    let sim = Sim::new(2);
    let bucket = Bucket::open(&sim.env(), &config("file:///mnt/archive")).unwrap();
    for name in ["a/b/2", "a/b/1", "a/c", "other/d"] {
        bucket.put_verified(name, name.into()).await.unwrap();
    }

    sim.disk.crash(CrashLoss::Everything);
    let bucket = Bucket::open(&sim.env(), &config("file:///mnt/archive")).unwrap();
    assert_eq!(
        bucket.list("a", 9).await.unwrap(),
        ["a/b/1", "a/b/2", "a/c"]
    );
    assert_eq!(bucket.list("a", 1).await.unwrap(), ["a/b/1"]);
    assert_eq!(bucket.get("a/b/2", 5).await.unwrap(), "a/b/2");
    assert_eq!(
        bucket.get("a/b/2", 4).await,
        Err(BucketError::Damaged("a/b/2".to_owned()))
    );

    bucket
        .delete(&["a/c".to_owned(), "a/none".to_owned()])
        .await
        .unwrap();
    assert_eq!(
        bucket.get("a/c", 9).await,
        Err(BucketError::Missing("a/c".to_owned()))
    );
}

#[test]
fn settings_come_before_the_variables_of_aws() {
    let variable = |name: &str| match name {
        "AWS_REGION" => Some("eu-west-1\n".to_owned()),
        "AWS_ENDPOINT_URL" => Some("https://store.example/".to_owned()),
        _ => Some(String::new()),
    };
    let check = |config: BucketConfig, expected: &str| {
        let address = s3::BucketAddress::resolve(&config, "logs", &variable).unwrap();
        assert_eq!(
            format!("{} {}", address.region, address.endpoint.unwrap()),
            expected
        );
    };

    check(config(""), "eu-west-1 https://store.example");
    let hosted = BucketConfig {
        is_virtual_hosted: Some(true),
        ..config("")
    };
    check(hosted.clone(), "eu-west-1 https://logs.store.example");
    let endpoint = Some("http://logs.own.example".to_owned());
    check(
        BucketConfig {
            endpoint,
            region: Some("here".to_owned()),
            ..hosted
        },
        "here http://logs.own.example",
    );
}

#[tokio::test(start_paused = true)]
async fn a_transfer_lasts_while_it_progresses_and_fails_soon_after_it_stops() {
    let start = env::clock::Deadline::after(Duration::ZERO);
    let progress = || start.elapsed().as_secs().min(3_600) / 20;
    let outcome = store::run_with_stall_timeout(progress, std::future::pending::<()>()).await;
    assert!(matches!(outcome, Err(AttemptError::Stalled)));
    assert_eq!(start.elapsed().as_secs(), 3_630);
}

#[tokio::test]
async fn a_directory_returns_objects_of_every_size() {
    let bucket = Bucket::open(&Sim::new(1).env(), &config("file:///mnt/archive")).unwrap();
    for size in [0, 2 << 20, (5 << 20) + 1] {
        let content = Bytes::from_iter((0..size).map(|at| u8::try_from(at % 251).unwrap()));
        bucket.put_verified("a/b", content).await.unwrap();
    }
}
