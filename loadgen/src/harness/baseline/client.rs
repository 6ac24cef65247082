//! A minimal NATS client: one socket, no tasks, no channels. It exists only to measure the brokers, so it does not reconnect.
//!
//! Protocol: <https://docs.nats.io/reference/reference-protocols/nats-protocol>. Tests: at the end of this file.

use std::fmt::{Arguments, Display};
use std::io::{self, Write as _};
use std::time::Duration;

use engine::broker::Secret;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::harness::target::Unavailable;

/// The size of the read buffer.
const READ: usize = 64 * 1024;

/// Why a raw request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BaselineError {
    /// The connection failed.
    #[error("baseline: {0}")]
    Connection(#[from] io::Error),
    /// The broker refused a request or sent a wrong answer.
    #[error("baseline: the broker answered {0:?}")]
    Unexpected(String),
    /// The replies took too long.
    #[error("baseline: no reply within {0:?}")]
    Timeout(Duration),
}

impl From<BaselineError> for Unavailable {
    fn from(error: BaselineError) -> Unavailable {
        Unavailable::Client(error.to_string())
    }
}

/// A received message, borrowed from the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Message<'a> {
    pub(super) subject: &'a str,
    /// The reply subject; empty when no reply is expected.
    pub(super) reply: &'a str,
    /// The headers with their version line; empty without headers.
    pub(super) headers: &'a [u8],
    pub(super) payload: &'a [u8],
}

impl Message<'_> {
    /// The number of the answered request; `None` for a message that answers no request.
    pub(super) fn number(&self) -> Option<u32> {
        self.subject.strip_prefix("_INBOX.")?.rsplit('.').next()?.parse().ok()
    }

    pub(super) fn unexpected(&self) -> BaselineError {
        let text = [self.headers, self.payload].concat();
        BaselineError::Unexpected(String::from_utf8_lossy(&text[..text.len().min(200)]).into_owned())
    }
}

/// A name and a password.
pub(super) type User = (String, Secret);

pub(super) struct RawClient {
    stream: BufReader<TcpStream>,
    /// The broker's name.
    pub(super) server: String,
    /// The subject prefix of the replies.
    inbox: String,
    /// Queued requests.
    out: Vec<u8>,
    line: String,
    body: Vec<u8>,
}

impl RawClient {
    /// Connects to a broker (`host:port`). `id` is unique among all connections.
    pub(super) async fn connect(address: &str, user: Option<&User>, id: u64) -> Result<RawClient, BaselineError> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let stream = BufReader::with_capacity(READ, stream);
        let inbox = format!("_INBOX.{id:016x}.");
        let server = String::new();
        let out = Vec::new();
        let line = String::new();
        let body = Vec::new();
        let mut client = RawClient { stream, server, inbox, out, line, body };
        client.read_line().await?;
        let info = client.line.strip_prefix("INFO ").and_then(|info| serde_json::from_str(info).ok());
        let info: serde_json::Value = info.ok_or_else(|| BaselineError::Unexpected(client.line.clone()))?;
        info["server_name"].as_str().unwrap_or_default().clone_into(&mut client.server);
        let mut options = serde_json::json!({
            "verbose": false, "pedantic": false, "headers": true, "no_responders": true, "protocol": 1,
            "name": "loadgen-baseline", "lang": "rust", "version": env!("CARGO_PKG_VERSION"),
        });
        if let Some((name, password)) = user {
            options["user"] = name.as_str().into();
            options["pass"] = password.expose().into();
        }
        let replies = format!("SUB {}* 1", client.inbox);
        client.queue(format_args!("CONNECT {options}\r\n{replies}\r\nPING\r\n"));
        while client.line != "PONG\r\n" {
            client.read_line().await?;
        }
        Ok(client)
    }

    /// Queues a request; its reply has this number. `headers` are lines that end in `\r\n`.
    pub(super) fn send(&mut self, number: u32, subject: impl Display, headers: &str, payload: &[u8]) {
        let queued = if headers.is_empty() {
            write!(self.out, "PUB {subject} {}{number} {}\r\n", self.inbox, payload.len())
        } else {
            let length = "NATS/1.0\r\n\r\n".len() + headers.len();
            let total = length + payload.len();
            let inbox = &self.inbox;
            write!(self.out, "HPUB {subject} {inbox}{number} {length} {total}\r\nNATS/1.0\r\n{headers}\r\n")
        };
        queued.expect("memory takes every write");
        self.out.extend_from_slice(payload);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Queues protocol lines.
    pub(super) fn queue(&mut self, lines: Arguments<'_>) {
        self.out.write_fmt(lines).expect("memory takes every write");
    }

    /// The next message. Sends the queued requests before it waits.
    pub(super) async fn next(&mut self) -> Result<Message<'_>, BaselineError> {
        while !self.line_is_message().await? {}
        let garbage = || BaselineError::Unexpected(self.line.clone());
        // `MSG <subject> <subscription> [reply] <bytes>`; `HMSG` has the bytes of the headers before the total.
        let mut words = self.line.split_ascii_whitespace();
        let has_headers = words.next() == Some("HMSG");
        let subject = words.next().filter(|_| words.next().is_some()).ok_or_else(garbage)?;
        let mut length = || words.next_back()?.parse::<usize>().ok();
        let total = length().ok_or_else(garbage)?;
        let headers = if has_headers { length().ok_or_else(garbage)? } else { 0 };
        let reply = words.next().unwrap_or_default();
        self.body.resize(total + "\r\n".len(), 0);
        self.stream.read_exact(&mut self.body).await?;
        let (headers, payload) = self.body[..total].split_at_checked(headers).ok_or_else(garbage)?;
        Ok(Message { subject, reply, headers, payload })
    }

    /// Waits for the reply with this number and decodes it. Ignores all other messages.
    pub(super) async fn reply<T>(
        &mut self,
        number: u32,
        read: impl Fn(&Message<'_>) -> Result<T, BaselineError>,
    ) -> Result<T, BaselineError> {
        loop {
            let message = self.next().await?;
            if message.number() == Some(number) {
                return read(&message);
            }
        }
    }

    /// Reads a line. Returns whether a message begins with it.
    async fn line_is_message(&mut self) -> Result<bool, BaselineError> {
        self.read_line().await?;
        if self.line.starts_with("PING") {
            self.queue(format_args!("PONG\r\n"));
        }
        Ok(self.line.starts_with("MSG ") || self.line.starts_with("HMSG "))
    }

    async fn read_line(&mut self) -> Result<(), BaselineError> {
        if self.stream.buffer().is_empty() {
            self.stream.get_mut().write_all(&self.out).await?;
            self.out.clear();
        }
        self.line.clear();
        if self.stream.read_line(&mut self.line).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        if self.line.starts_with("-ERR") {
            return Err(BaselineError::Unexpected(self.line.clone()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// A fake broker that answers the first PING with `greeting`, and a request that ends in `request` with `replies`. The task
    /// returns what it read.
    async fn broker(
        greeting: &'static str,
        request: &'static str,
        replies: &'static str,
    ) -> (String, engine::tasks::Task<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let received = engine::tasks::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(b"INFO {\"server_name\":\"n2\"}\r\n").await.unwrap();
            let mut received = Vec::new();
            for (end, answer) in [("PING\r\n", greeting), (request, replies)] {
                while !received.ends_with(end.as_bytes()) && stream.read_buf(&mut received).await.unwrap() > 0 {}
                // Single bytes, so that a read can end within a message.
                for byte in answer.as_bytes() {
                    stream.write_all(&[*byte]).await.unwrap();
                }
            }
            while stream.read_buf(&mut received).await.unwrap() > 0 {}
            String::from_utf8(received).unwrap()
        });
        (address, received)
    }

    #[tokio::test]
    async fn messages_arrive_whole_and_requests_leave_in_order() {
        let replies = "PING\r\nMSG _INBOX.a.7 1 2\r\nok\r\nMSG a.b 12 $JS.ACK.x.3 5\r\na\r\nbc\r\n\
            HMSG _INBOX.a.0 1 16 18\r\nNATS/1.0 503\r\n\r\nhi\r\nMSG c 1 x\r\n";
        let (address, received) = broker("PONG\r\n", "xy\r\n", replies).await;
        let user = ("me".to_owned(), Secret::new("it's \"me\""));
        let mut client = RawClient::connect(&address, Some(&user), 10).await.unwrap();
        assert_eq!(client.server, "n2");
        client.send(3, "a.b", "", b"body");
        client.send(4, "c", "A: 7\r\n", b"xy");
        let expected = [
            ("_INBOX.a.7", "", "", "ok", Some(7)),
            ("a.b", "$JS.ACK.x.3", "", "a\r\nbc", None),
            ("_INBOX.a.0", "", "NATS/1.0 503\r\n\r\n", "hi", Some(0)),
        ];
        for (subject, reply, headers, payload, number) in expected {
            let message = client.next().await.unwrap();
            let (headers, payload) = (headers.as_bytes(), payload.as_bytes());
            assert_eq!((message, message.number()), (Message { subject, reply, headers, payload }, number));
        }
        assert!(matches!(client.next().await, Err(BaselineError::Unexpected(line)) if line == "MSG c 1 x\r\n"));
        drop(client);
        let received = received.join().await;
        let (greeting, rest) = received.split_once("PING\r\n").unwrap();
        assert!(greeting.contains(r#""pass":"it's \"me\"""#) && greeting.contains(r#""user":"me""#), "{greeting}");
        let inbox = "_INBOX.000000000000000a.";
        assert!(greeting.ends_with(&format!("SUB {inbox}* 1\r\n")), "{greeting}");
        let requests = format!("PUB a.b {inbox}3 4\r\nbody\r\nHPUB c {inbox}4 18 20\r\nNATS/1.0\r\nA: 7\r\n\r\nxy\r\n");
        assert_eq!(rest.replace("PONG\r\n", ""), requests);
    }

    #[tokio::test]
    async fn client_that_is_refused_reports_the_brokers_error() {
        let (address, _received) = broker("-ERR 'Authorization Violation'\r\n", "", "").await;
        let error = RawClient::connect(&address, None, 1).await.err().unwrap().to_string();
        assert!(error.contains("'Authorization Violation'"), "{error}");
    }
}
