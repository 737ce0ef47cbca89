//! A minimal NATS client: request-reply and subscriptions to inboxes.
//!
//! As in the official clients, all requests share one connection and their writes are coalesced.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Timeout for the reply to a request.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Capacity of the send queue and of a subscription's inbox, in messages.
const MESSAGES_MAX: usize = 1_024;

/// A client connection to a NATS server, closed on drop.
pub(in super::super) struct NatsConnection {
    /// Prefix of this connection's inbox subjects. It must be unique, because leaf nodes forward subjects.
    prefix: String,
    outgoing: mpsc::Sender<Vec<u8>>,
    inboxes: Arc<Inboxes>,
    _task: JoinSet<()>,
}

#[derive(Default)]
struct Inboxes(Mutex<InboxTable>);

/// The number of inboxes created so far, and the open inboxes by subscription id or reply subject.
type InboxTable = (u64, BTreeMap<String, mpsc::Sender<Vec<u8>>>);

impl NatsConnection {
    pub(super) async fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let prefix = format!("_INBOX.{}", stream.local_addr()?.port());
        let (from, mut to) = stream.into_split();
        let greeting = format!("CONNECT {{\"verbose\":false}}\r\nSUB {prefix}.* {REPLIES_SID}\r\n");
        to.write_all(greeting.as_bytes()).await?;
        let (outgoing, queued) = mpsc::channel(MESSAGES_MAX);
        let inboxes = Arc::<Inboxes>::default();
        let (own, pongs) = (Arc::clone(&inboxes), outgoing.clone());
        let mut task = JoinSet::new();
        task.spawn(async move {
            // When either half ends, close the inboxes to fail pending requests. Later requests fail on the closed
            // queue.
            tokio::select! {
                _ = receive(from, &own, pongs) => {}
                _ = send(to, queued) => {}
            }
            own.lock().1.clear();
        });
        Ok(Self { prefix, outgoing, inboxes, _task: task })
    }

    /// Subscribes to a new subject for a consumer's deliveries. They carry their original subjects, so they are routed
    /// by subscription id.
    pub(super) async fn subscribe(&self) -> anyhow::Result<(String, mpsc::Receiver<Vec<u8>>)> {
        let (id, messages) = self.inbox(MESSAGES_MAX);
        let subject = format!("{id}.deliveries");
        self.outgoing.send(format!("SUB {subject} {id}\r\n").into_bytes()).await?;
        Ok((subject, messages))
    }

    pub(super) async fn request(&self, subject: &str, payload: &[u8]) -> anyhow::Result<Vec<u8>> {
        let (reply, mut answers) = self.inbox(1);
        let head = format!("PUB {subject} {reply} {}\r\n", payload.len());
        self.outgoing.send([head.as_bytes(), payload, b"\r\n"].concat()).await?;
        let answer = timeout(REPLY_TIMEOUT, answers.recv()).await;
        self.inboxes.lock().1.remove(&reply);
        answer.with_context(|| format!("no answer to {subject}"))?.context("the connection ended")
    }

    fn inbox(&self, messages_max: usize) -> (String, mpsc::Receiver<Vec<u8>>) {
        let (sender, messages) = mpsc::channel(messages_max);
        let (count, open) = &mut *self.inboxes.lock();
        *count += 1;
        let name = format!("{}.{count}", self.prefix);
        open.insert(name.clone(), sender);
        (name, messages)
    }
}

/// Subscription id of the wildcard subscription for all replies.
const REPLIES_SID: &str = "0";

impl Inboxes {
    fn lock(&self) -> MutexGuard<'_, InboxTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn send(mut to: OwnedWriteHalf, mut queued: mpsc::Receiver<Vec<u8>>) -> anyhow::Result<()> {
    let mut messages = vec![];
    while queued.recv_many(&mut messages, MESSAGES_MAX).await > 0 {
        to.write_all(&std::mem::take(&mut messages).concat()).await?;
    }
    Ok(())
}

async fn receive(from: OwnedReadHalf, inboxes: &Inboxes, pongs: mpsc::Sender<Vec<u8>>) -> anyhow::Result<()> {
    let mut from = BufReader::new(from);
    loop {
        let mut line = String::new();
        from.read_line(&mut line).await?;
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["MSG", subject, id, .., bytes] => {
                let mut payload = vec![0; bytes.parse::<usize>()? + 2];
                from.read_exact(&mut payload).await?;
                payload.truncate(payload.len() - 2);
                if let Some(inbox) = inboxes.lock().1.get(if id == REPLIES_SID { subject } else { id }) {
                    // The receiver may have been dropped.
                    let _ = inbox.try_send(payload);
                }
            }
            ["PING"] => pongs.send(b"PONG\r\n".to_vec()).await?,
            ["INFO" | "PONG" | "+OK", ..] => {}
            _ => bail!("unexpected line from the NATS server: {line:?}"),
        }
    }
}
