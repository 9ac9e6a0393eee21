//! Reaches HTTPS servers through the proxy that `HTTPS_PROXY` names, except the hosts in
//! `NO_PROXY`.
//!
//! The proxy only carries a tunnel, so it sees no request. Plain HTTP and loopback addresses never
//! pass it: those are sources of credentials and other servers nearby.

use std::net::IpAddr;

use env::Env;
use env::net::Stream;
use hyper::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::common::{HttpError, address};
use crate::tls;

/// The most bytes of a proxy's response to `CONNECT`.
const RESPONSE_BYTES_MAX: usize = 16 << 10;

#[derive(Debug)]
pub(super) struct Proxy(Intercept);

impl Proxy {
    /// The proxy in `HTTPS_PROXY`, if `url` is HTTPS and neither loopback nor in `NO_PROXY`.
    /// `read_variable` reads an environment variable.
    pub(super) fn for_url(
        url: &Uri,
        read_variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Proxy>, HttpError> {
        let setting = |name: &str| {
            let values = [name.to_owned(), name.to_lowercase()]
                .into_iter()
                .filter_map(|spelling| read_variable(&spelling));
            values
                .map(|value| value.trim().to_owned())
                .find(|value| !value.is_empty())
        };
        let Some(proxy) = setting("HTTPS_PROXY") else {
            return Ok(None);
        };
        if url.scheme_str() != Some("https") || url.host().is_some_and(is_loopback) {
            return Ok(None);
        }

        // The library ignores a proxy URL that it cannot parse. So check `NO_PROXY` with a
        // placeholder, and the real URL below.
        let exceptions = Matcher::builder()
            .https("proxy")
            .no(setting("NO_PROXY").unwrap_or_default());
        if exceptions.build_lossy().intercept(url).is_none() {
            return Ok(None);
        }

        match Matcher::builder().https(proxy).build_lossy().intercept(url) {
            Some(proxy) if proxy.uri().scheme_str() == Some("http") => Ok(Some(Proxy(proxy))),
            _ => Err("HTTPS_PROXY must be a URL such as http://proxy.example:3128".into()),
        }
    }

    /// Opens a tunnel to `host_and_port`, and runs the handshake of `env` in it.
    pub(super) async fn tunnel(&self, env: &Env, host_and_port: &str) -> Result<Stream, HttpError> {
        let proxy = address(self.0.uri()).unwrap_or_default();
        let stream = self.send_connect(env, &proxy, host_and_port).await;
        let stream =
            stream.map_err(|error| format!("the proxy {proxy} of HTTPS_PROXY: {error}"))?;
        Ok(env.net.run_handshake(stream, host_and_port).await?)
    }

    /// Sends `CONNECT` for `target` to the proxy at the address `proxy`, and returns the stream
    /// once the tunnel is open.
    async fn send_connect(
        &self,
        env: &Env,
        proxy: &str,
        target: &str,
    ) -> Result<Stream, HttpError> {
        let authorization = self.0.basic_auth().and_then(|header| header.to_str().ok());
        let authorization = authorization
            .map(|credentials| format!("Proxy-Authorization: {credentials}\r\n"))
            .unwrap_or_default();
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{authorization}\r\n");
        let mut stream = tls::connect_plain(env, proxy).await?;
        stream.write_all(request.as_bytes()).await?;

        // The client speaks first in TLS, so no byte follows the proxy's response.
        let mut response = Vec::with_capacity(RESPONSE_BYTES_MAX);
        loop {
            if stream.read_buf(&mut response).await? == 0 || response.len() > RESPONSE_BYTES_MAX {
                return Err("it gave no complete answer".into());
            }

            let mut headers = [httparse::EMPTY_HEADER; 100];
            let mut head = httparse::Response::new(&mut headers);
            if head.parse(&response)?.is_complete() {
                let status = hyper::StatusCode::from_u16(head.code.unwrap_or_default())?;
                return if status.is_success() {
                    Ok(stream)
                } else {
                    Err(format!("it answered {status} for {target}").into())
                };
            }
        }
    }
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use env::sim::Sim;

    use super::*;

    fn proxy_for(url: &str, proxy: &str) -> Result<Option<Proxy>, HttpError> {
        Proxy::for_url(&url.parse().unwrap(), &|name| match name {
            "https_proxy" => Some(proxy.to_owned()),
            "NO_PROXY" => Some(".svc, 10.0.0.0/8".to_owned()),
            _ => None,
        })
    }

    #[test]
    fn only_remote_https_servers_are_reached_through_the_proxy() {
        let is_proxied = |url| proxy_for(url, "proxy.example:3128\n").unwrap().is_some();
        assert!(is_proxied("https://store.example/a"));
        for url in [
            "http://store.example",
            "https://localhost:9",
            "https://[::1]",
            "https://minio.svc",
            "https://10.1.2.3",
        ] {
            assert!(!is_proxied(url), "{url}");
        }
    }

    #[test]
    fn an_unusable_proxy_is_named_where_it_is_needed() {
        for proxy in [
            "socks5://proxy.example",
            "https://proxy.example",
            "http://a b",
        ] {
            assert!(
                proxy_for("https://store.example", proxy)
                    .unwrap_err()
                    .to_string()
                    .contains("HTTPS_PROXY")
            );
            assert!(proxy_for("https://minio.svc", proxy).unwrap().is_none());
        }
    }

    #[tokio::test]
    async fn a_tunnel_carries_the_login_and_a_refusal_names_the_proxy() {
        let env = Sim::new(1).env();
        let mut listener = env
            .net
            .listen("127.0.0.1:3128".parse().unwrap())
            .await
            .unwrap();
        let proxy = proxy_for("https://store.example", "http://ada:a%40b@127.0.0.1:3128")
            .unwrap()
            .unwrap();
        for (status, expected) in [
            ("200 OK", None),
            ("407 No", Some("407 Proxy Authentication Required")),
        ] {
            let serving = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = Vec::with_capacity(1_000);
                stream.read_buf(&mut request).await.unwrap();
                stream
                    .write_all(format!("HTTP/1.1 {status}\r\nVia: test\r\n\r\n").as_bytes())
                    .await
                    .unwrap();
                String::from_utf8(request).unwrap()
            };
            let (request, outcome) = tokio::join!(serving, proxy.tunnel(&env, "store.example:443"));

            assert!(
                request.starts_with("CONNECT store.example:443 "),
                "{request}"
            );
            assert!(request.contains("Basic YWRhOmFAYg=="), "{request}");
            let expected = expected.map(|status| format!("the proxy 127.0.0.1:3128 of HTTPS_PROXY: it answered {status} for store.example:443"));
            assert_eq!(outcome.err().map(|error| error.to_string()), expected);
        }
    }
}
