//! Readers of Server-Sent Events, each on an HTTP/1.1 connection of its own.

use super::tally::{Reader, STAMP_START};
use anyhow::{Context, Result, ensure};
use std::net::SocketAddr;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;

pub(super) struct Connection {
    socket: BufReader<TcpStream>,
    token: String,
}

impl Connection {
    /// Connects, and makes one small request.
    pub(super) async fn open(addr: SocketAddr, token: &str) -> Result<Self> {
        let socket = BufReader::new(TcpStream::connect(addr).await?);
        let mut this = Self { socket, token: token.into() };
        this.get("/v1/status").await?;
        Ok(this)
    }

    /// Sends a request, and reads the response, except for a chunked body.
    async fn get(&mut self, path: &str) -> Result<()> {
        let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\n\r\n", self.token);
        self.socket.write_all(request.as_bytes()).await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(self.socket.read_line(&mut head).await? > 0, "the agent closed an HTTP connection");
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        self.socket.read_exact(&mut body).await?;
        ensure!(head.starts_with("HTTP/1.1 200"), "GET {path} failed: {}", String::from_utf8_lossy(&body));
        Ok(())
    }

    pub(super) async fn follow(mut self, mut reader: Reader, opening: OwnedSemaphorePermit) -> Result<!> {
        self.get(&format!("/v1/records/follow?stream={}&offset=end", reader.stream)).await?;
        drop(opening);
        let mut text = String::new();
        loop {
            self.read_chunk(&mut text).await?;
            let complete = text.rfind("\n\n").map_or(0, |at| at + 2);
            for event in text[..complete].split_terminator("\n\n") {
                ensure!(!event.contains("event: problem"), "the agent sent {event}");
                // Only a value contains this character, so the JSON need not be parsed.
                if let Some(at) = event.find(char::from(STAMP_START)) {
                    reader.receive(&event.as_bytes()[at..])?;
                }
            }
            text.drain(..complete);
        }
    }

    /// Adds the next chunk of the body to `text`.
    async fn read_chunk(&mut self, text: &mut String) -> Result<()> {
        let mut line = String::new();
        self.socket.read_line(&mut line).await?;
        let size = usize::from_str_radix(line.trim_end(), 16).ok().filter(|size| *size > 0);
        let size = size.context("the agent ended a stream of events")?;
        let mut chunk = vec![0; size + 2];
        self.socket.read_exact(&mut chunk).await?;
        text.push_str(str::from_utf8(&chunk[..size])?);
        Ok(())
    }
}
