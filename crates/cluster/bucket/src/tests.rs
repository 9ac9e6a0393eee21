//! The settings of a bucket, and the directory. `compat/tiers` has a real S3 server.

use access::Secret;
use config::BucketLogin;
use env::sim::{CrashLoss, Sim};

use super::*;

fn config(url: &str) -> BucketConfig {
    let login = BucketLogin::Keys("id".to_owned(), Secret::new("secret"));
    BucketConfig {
        url: url.to_owned(),
        endpoint: None,
        region: "here".to_owned(),
        authorities: None,
        login,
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
        assert!(Bucket::open(&env, &config(url)).unwrap_err().contains(words), "{url}");
    }
    let endpoint = Some("minio:9000".to_owned());
    assert!(
        Bucket::open(&env, &BucketConfig { endpoint, ..config("s3://a") })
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
        assert!(s3::login(&BucketLogin::Environment, &variable).is_err(), "{given}");
    }
    assert!(
        s3::login(&BucketLogin::Keys(String::new(), Secret::default()), &|_| Some("x".to_owned()))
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
    assert_eq!(bucket.list("a", 9).await.unwrap(), ["a/b/1", "a/b/2", "a/c"]);
    assert_eq!(bucket.list("a", 1).await.unwrap(), ["a/b/1"]);
    assert_eq!(bucket.get("a/b/2", 5).await.unwrap(), "a/b/2");
    assert_eq!(bucket.get("a/b/2", 4).await, Err(BucketError::Damaged("a/b/2".to_owned())));
    bucket.delete(&["a/c".to_owned(), "a/none".to_owned()]).await.unwrap();
    assert_eq!(bucket.get("a/c", 9).await, Err(BucketError::Missing("a/c".to_owned())));
}
