//! The program for async-nats. apps.py describes the scenarios.

use std::cell::Cell;
use std::time::Duration;

use async_nats::service::{self, ServiceExt};
use async_nats::{
    Client, ConnectOptions, HeaderMap, Message, Request, RequestErrorKind, Subscriber,
};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio::time::timeout;

type Result<T = ()> = std::result::Result<T, async_nats::Error>;
type Handler = fn(&Message) -> (String, HeaderMap);

const PATIENCE: Duration = Duration::from_secs(40);

async fn connect(url: &str) -> Result<Client> {
    Ok(ConnectOptions::new().request_timeout(Some(PATIENCE)).connect(url).await?)
}

fn text(message: &Message) -> String {
    String::from_utf8_lossy(&message.payload).into_owned()
}

async fn next(subscriber: &mut Subscriber) -> Result<Message> {
    let message =
        timeout(PATIENCE, subscriber.next()).await.map_err(|_| "waited in vain for a message")?;
    Ok(message.ok_or("the subscription has ended")?)
}

fn echo(call: &Message) -> (String, HeaderMap) {
    (text(call), HeaderMap::new())
}

fn count(call: &Message) -> (String, HeaderMap) {
    let state = call
        .headers
        .as_ref()
        .and_then(|it| it.get("Walser-State"))
        .map_or("MA==", |it| it.as_str());
    let state = String::from_utf8(BASE64_STANDARD.decode(state).unwrap()).unwrap();
    let sum = (state.parse::<u32>().unwrap() + text(call).parse::<u32>().unwrap()).to_string();
    let mut headers = HeaderMap::new();
    headers.insert("Walser-Set-State", BASE64_STANDARD.encode(&sum));
    (sum, headers)
}

struct Scene {
    name: String,
    caller: Client,
    host: Client,
    spare: Client,
}

impl Scene {
    /// Waits until the caller's node knows a client's subscriptions. The client's `flush` only
    /// empties its buffer.
    async fn settle(&self, client: &Client) -> Result {
        let subject = format!("probe{}", client.new_inbox());
        let mut probes = client.subscribe(subject.clone()).await?;
        for _ in 0..2000 {
            self.caller.publish(subject.clone(), "".into()).await?;
            if timeout(Duration::from_millis(20), probes.next()).await.is_ok() {
                return Ok(());
            }
        }
        Err("a subscription gets no messages".into())
    }

    async fn listen(&self, tail: &str) -> Result<Subscriber> {
        let subscriber = self.host.subscribe(format!("{}.{tail}", self.name)).await?;
        self.settle(&self.host).await?;
        Ok(subscriber)
    }

    async fn join(&self, client: &Client) -> Result<Subscriber> {
        let subscriber = client.queue_subscribe(format!("{}.*", self.name), "q".into()).await?;
        self.settle(client).await?;
        Ok(subscriber)
    }

    /// Starts a worker, which drains its subscription after `calls_max` calls.
    async fn serve(
        &self,
        client: &Client,
        handler: Handler,
        calls_max: usize,
    ) -> Result<JoinHandle<Result>> {
        let (mut calls, client) = (self.join(client).await?, client.clone());
        Ok(tokio::spawn(async move {
            let mut served = 0;
            while let Some(call) = calls.next().await {
                let (body, headers) = handler(&call);
                client
                    .publish_with_headers(
                        call.reply.ok_or("no reply subject")?,
                        headers,
                        body.into(),
                    )
                    .await?;
                served += 1;
                if served == calls_max {
                    calls.drain().await?;
                }
            }
            Ok(())
        }))
    }

    async fn send(&self, tail: &str, body: impl ToString) -> Result {
        Ok(self.caller.publish(format!("{}.{tail}", self.name), body.to_string().into()).await?)
    }

    async fn ask(&self, tail: &str, body: impl ToString) -> Result<String> {
        Ok(text(
            &self.caller.request(format!("{}.{tail}", self.name), body.to_string().into()).await?,
        ))
    }

    async fn publish(&self) -> Result {
        let mut arrived = self.listen("a").await?;
        for number in 0..1000 {
            self.send("a", number).await?;
        }
        for number in 0..1000 {
            assert_eq!(text(&next(&mut arrived).await?), number.to_string(), "the message");
        }
        Ok(())
    }

    async fn wildcards(&self) -> Result {
        let (one, rest) = (self.listen("*.x").await?, self.listen("a.>").await?);
        for tail in ["a", "b.x", "a.x.y", "b.y", "a.x"] {
            self.send(tail, tail).await?;
        }
        for (mut arrived, first) in [(one, "b.x"), (rest, "a.x.y")] {
            assert_eq!(
                [text(&next(&mut arrived).await?), text(&next(&mut arrived).await?)],
                [first, "a.x"]
            );
        }
        Ok(())
    }

    async fn queue(&self) -> Result {
        let first = self.join(&self.host).await?.map(|it| (text(&it), 0));
        let second = self.join(&self.host).await?.map(|it| (text(&it), 1));
        for number in 100..300 {
            self.send("a", number).await?;
        }
        let arrived =
            stream::select(first, second).take(200).unzip::<String, u32, Vec<_>, Vec<_>>();
        let (mut bodies, members) =
            timeout(PATIENCE, arrived).await.map_err(|_| "waited in vain for 200 messages")?;
        bodies.sort();
        assert_eq!(
            bodies,
            (100..300).map(|it| it.to_string()).collect::<Vec<_>>(),
            "the messages of both members"
        );
        assert!(members.contains(&0) && members.contains(&1), "a member got nothing");
        Ok(())
    }

    async fn headers(&self) -> Result {
        let (mut arrived, mut sent) = (self.listen("a").await?, HeaderMap::new());
        sent.append("Color", "red");
        sent.append("Color", "a: b");
        self.caller
            .publish_with_headers(format!("{}.a", self.name), sent.clone(), "".into())
            .await?;
        assert_eq!(next(&mut arrived).await?.headers, Some(sent));
        Ok(())
    }

    async fn request(&self) -> Result {
        self.serve(&self.host, echo, usize::MAX).await?;
        assert_eq!(self.ask("a", "hello").await?, "hello");
        let own_inbox = Request::new().inbox(self.caller.new_inbox()).payload("again".into());
        assert_eq!(
            text(&self.caller.send_request(format!("{}.a", self.name), own_inbox).await?),
            "again"
        );
        Ok(())
    }

    async fn parallel(&self) -> Result {
        self.serve(&self.host, echo, usize::MAX).await?;
        for (number, reply) in
            try_join_all((0..10_000).map(|it| self.ask("a", it))).await?.iter().enumerate()
        {
            assert_eq!(*reply, number.to_string(), "the reply");
        }
        Ok(())
    }

    async fn unanswered(&self) -> Result {
        let outcome = self.caller.request(self.name.clone(), "".into()).await;
        assert_eq!(outcome.err().map(|it| it.kind()), Some(RequestErrorKind::NoResponders));
        Ok(())
    }

    async fn drain(&self) -> Result {
        let leaving = self.serve(&self.host, echo, 50).await?;
        // At the same node, so that neither member is preferred.
        self.serve(&self.host, echo, usize::MAX).await?;
        let answered = Cell::new(0);
        let lane = async |_| -> Result {
            while !leaving.is_finished() {
                assert_eq!(self.ask("a", "hello").await?, "hello");
                answered.set(answered.get() + 1);
                assert!(answered.get() < 100_000, "the drain does not end");
            }
            Ok(())
        };
        try_join_all((0..8).map(|it| lane(it))).await?;
        leaving.await?
    }

    async fn micro(&self) -> Result {
        let (name, subject) = (&self.name, format!("{}.greet", self.name));
        let service = self.host.service_builder().start(name, &"1.0.0".to_owned()).await?;
        let mut calls = service.endpoint(&subject).await?;
        self.settle(&self.host).await?;
        tokio::spawn(async move {
            while let Some(call) = calls.next().await {
                let reply = match text(&call.message).as_str() {
                    "" => Err(service::error::Error { code: 400, status: "no name".into() }),
                    guest => Ok(format!("hello {guest}").into()),
                };
                call.respond(reply).await.unwrap();
            }
        });
        assert_eq!(self.ask("greet", "ada").await?, "hello ada");
        let headers =
            self.caller.request(subject.clone(), "".into()).await?.headers.unwrap_or_default();
        assert_eq!(
            headers.get(service::NATS_SERVICE_ERROR_CODE).map(|it| it.as_str()),
            Some("400")
        );
        let about = async |verb| -> Result<Value> {
            Ok(serde_json::from_slice(
                &self.caller.request(format!("$SRV.{verb}.{name}"), "".into()).await?.payload,
            )?)
        };
        assert_eq!(about("PING").await?["name"], *name);
        assert_eq!(about("INFO").await?["endpoints"][0]["subject"], subject);
        assert_eq!(about("STATS").await?["endpoints"][0]["num_requests"], 2);
        Ok(())
    }

    async fn jetstream(&self) -> Result {
        let outcome = async_nats::jetstream::new(self.caller.clone()).query_account().await;
        assert!(outcome.is_ok(), "{outcome:?}");
        Ok(())
    }

    async fn counter(&self) -> Result {
        for (client, first) in [(&self.host, 1), (&self.spare, 21)] {
            let worker = self.serve(client, count, 40).await?;
            for key in ["a", "b"] {
                let sums = try_join_all((0..20).map(|_| self.ask(key, 1))).await?;
                assert_eq!(
                    sums,
                    (first..first + 20).map(|it| it.to_string()).collect::<Vec<_>>(),
                    "the sums of {key}"
                );
            }
            worker.await??;
            // The caller's node now knows of the UNSUB.
            self.settle(client).await?;
        }
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, scenario, name, first, second, third] = &arguments[..] else {
        return Err("expected a scenario, a name and three URLs".into());
    };
    let (caller, host, spare) =
        (connect(first).await?, connect(second).await?, connect(third).await?);
    let scene = Scene { name: name.clone(), caller, host, spare };
    match scenario.as_str() {
        "publish" => scene.publish().await,
        "wildcards" => scene.wildcards().await,
        "queue" => scene.queue().await,
        "headers" => scene.headers().await,
        "request" => scene.request().await,
        "parallel" => scene.parallel().await,
        "unanswered" => scene.unanswered().await,
        "drain" => scene.drain().await,
        "micro" => scene.micro().await,
        "jetstream" => scene.jetstream().await,
        "counter" => scene.counter().await,
        other => Err(format!("unknown scenario {other}").into()),
    }
}
