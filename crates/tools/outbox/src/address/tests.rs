//! URLs as people paste them.

use super::*;

fn check(url: &str, expected: &str) {
    let found = match DatabaseAddress::parse(url, false, |_| None) {
        Ok(it) => {
            let tls = it
                .tls
                .map_or("clear", |it| if it.ignores_host { "ca" } else { "full" });
            format!(
                "{} {} {tls}",
                it.servers.join(","),
                it.config.get_dbname().unwrap_or("-")
            )
        }
        Err(error) => error.to_string(),
    };
    assert!(
        found.starts_with(expected) && !found.contains("secret"),
        "{url}: {found}"
    );
}

#[test]
fn urls_are_read_as_people_write_them() {
    check("postgres://u@localhost/shop", "localhost:5432 shop clear");
    check(" 'postgresql:///shop'\r\n", "localhost:5432 shop clear");
    check(
        "jdbc:postgresql://[::1]:6/shop?user=u",
        "[::1]:6 shop clear",
    );
    check(
        "postgresql+psycopg://u:secret@a:1,b:2/shop",
        "a:1,b:2 shop full",
    );
    check("postgres://u@a/shop?port=6432", "a:6432 shop");
    check(
        "postgres://a/shop?hostaddr=127.0.0.1",
        "the URL cannot be read: hostaddr is not",
    );
    check("mysql://u:secret@a/shop", "give a URL");
    check("postgres:///shop?host=/run/postgresql", "Unix sockets");
    check(
        "postgres://a/shop?colour=red",
        "the URL cannot be read: unknown option `colour`",
    );
}

#[test]
fn the_urls_of_frameworks_work_as_they_are() {
    for url in [
        "DATABASE_URL=\"postgresql://u:secret@a/shop?schema=public&connection_limit=5&pgbouncer=true\"",
        "export URL='pdo-pgsql://u:secret@a/shop?serverVersion=16&charset=utf8'",
        "psql 'postgresql://u:secret@a/shop?sslmode=require&channel_binding=require'",
        "jdbc:postgresql://a/shop?user=u@a&password=secret&ssl=true&ApplicationName=x&prepareThreshold=0",
        "postgresql+asyncpg://u:secret@a/shop?ssl=require&prepared_statement_cache_size=0",
    ] {
        check(url, "a:5432 shop full");
    }
    check(
        "postgres://localhost/shop?channel_binding=require",
        "localhost:5432 shop full",
    );
    check(
        "postgres://a/shop?sslcert=ca.pem&sslaccept=strict&sslmode=require",
        "a:5432 shop full",
    );
    check(
        "postgres://a/shop?sslcert=own.pem&sslkey=own.key",
        "the URL cannot be read: sslkey",
    );
    check(
        "postgres://a/shop?sslcrl=revoked.pem",
        "the URL cannot be read: unknown option `sslcrl`",
    );

    for (options, expected) in [
        ("-c+a%3D1+-c+b%3D2", "-c a=1 -c b=2"),
        ("-c%20TimeZone=UTC+3", "-c TimeZone=UTC+3"),
    ] {
        let address = DatabaseAddress::parse(
            &format!("postgres://a/shop?options={options}"),
            true,
            |_| None,
        )
        .unwrap();
        assert_eq!(address.config.get_options(), Some(expected));
    }
    for (options, schema) in [
        ("schema=My%20Shop", "My Shop"),
        ("currentSchema=%22$user%22,Shop,public", "shop"),
    ] {
        let address =
            DatabaseAddress::parse(&format!("postgres://a/shop?{options}"), true, |_| None)
                .unwrap();
        assert_eq!(address.schema.as_deref(), Some(schema));
    }
}

#[test]
fn several_hosts_are_read_in_each_form() {
    for url in [
        "jdbc:postgresql://a:1,b:2/shop?targetServerType=primary&loadBalanceHosts=true",
        "postgresql://a:1,b:2/shop?target_session_attrs=primary",
        "postgresql+psycopg://u:secret@/shop?host=a:1&host=b:2",
        "postgresql:///shop?host=a,b&port=1,2",
    ] {
        check(url, "a:1,b:2 shop");
    }

    check("postgres://a:1,b/shop", "a:1,b:5432 shop");
    check("postgres:///shop?host=::1,b&port=7", "[::1]:7,b:7 shop");
    check(
        "postgres://a,b,c/shop?port=1,2",
        "the URL has 3 hosts and 2 ports",
    );
}

#[test]
fn another_host_gets_checked_tls_unless_the_url_turns_it_off() {
    check("postgres://a/shop?sslmode=prefer", "a:5432 shop full");
    check(
        "postgres://localhost,a/shop",
        "localhost:5432,a:5432 shop full",
    );
    check("postgres://a/shop?sslmode=require", "a:5432 shop full");
    check(
        "postgres://a/shop?sslmode=verify-ca&sslrootcert=system",
        "a:5432 shop full",
    );
    check(
        "postgres://a/shop?sslmode=verify-ca&sslrootcert=ca.pem",
        "a:5432 shop ca",
    );
    check(
        "postgres://localhost/shop?sslrootcert=ca.pem",
        "localhost:5432 shop full",
    );
    check("postgres://a/shop?sslmode=disable", "a:5432 shop clear");
    check("postgres://a/shop?sslmode=yes", "sslmode is");
}

#[test]
fn the_variables_of_libpq_fill_the_gaps() {
    let all = [("PGHOST", "h"), ("PGPORT", "7"), ("PGDATABASE", "d")];
    let variable = |name: &str| all.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
    for (url, expected) in [("", "h:7/d"), ("a/b", "a:7/b"), ("a:5432", "a:5432/d")] {
        let it = DatabaseAddress::parse(&format!("postgres://{url}"), true, variable).unwrap();
        assert_eq!(
            format!("{}/{}", it.servers[0], it.config.get_dbname().unwrap()),
            expected
        );
    }
}

#[test]
fn no_mix_of_separators_panics() {
    let parts = [
        "@", ":", "/", "?", "&", "=", "%", "%ff", ",", "[", "]", "é", "1", "sslmode",
    ];
    for mut seed in 0..50_000_usize {
        let mut url = "postgres://".to_owned();
        while seed > 0 {
            url += parts[seed % parts.len()];
            seed /= parts.len();
        }
        let servers = DatabaseAddress::parse(&url, false, |_| None).map(|it| it.servers.len());
        assert_ne!(servers.ok(), Some(0), "{url}");
    }
}

#[test]
fn no_part_of_a_password_shows() {
    for url in ["u:a@secret@h/d", "u:a/secret@h/d", "u:a?secret=1@h/d"] {
        check(&format!("postgres://{url}"), "the URL is ambiguous");
    }
    check(
        "postgres://h/d?password=a&secret=b",
        "the URL cannot be read",
    );
    for url in ["postgres://u:secret@h/d", "postgres://h/d?password=secret"] {
        let error = DatabaseAddress::parse(url, true, |_| None)
            .err()
            .unwrap()
            .to_string();
        assert!(
            error.contains("PGPASSWORD") && !error.contains("secret"),
            "{error}"
        );
    }
}
