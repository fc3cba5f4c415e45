//! Readers that fetch partitions in Kafka's protocol, without a consumer group.

use super::tally::Reader;
use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, BufMut, Bytes};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;

/// The key and the version of each request.
const FETCH: [i16; 2] = [1, 4];
const SASL_HANDSHAKE: [i16; 2] = [17, 1];
const SASL_AUTHENTICATE: [i16; 2] = [36, 0];
/// The defaults of `fetch.max.wait.ms` and `max.partition.fetch.bytes`.
const WAIT_MS: i32 = 500;
const FETCH_BYTES_MAX: i32 = 1 << 20;

pub(super) struct Connection {
    socket: BufReader<TcpStream>,
    start: i64,
}

struct Partition {
    reader: Reader,
    offset: i64,
}

impl Connection {
    /// Connects and authenticates. The readers will begin at the offset `start`.
    pub(super) async fn open(addr: SocketAddr, token: &str, start: u64) -> Result<Self> {
        let socket = BufReader::new(TcpStream::connect(addr).await?);
        let mut this = Self { socket, start: start.try_into()? };
        let mut mechanism = Vec::new();
        put_string(&mut mechanism, "PLAIN");
        check_code(&mut this.call(SASL_HANDSHAKE, &mechanism).await?)?;
        let message = format!("\0token\0{token}");
        let body = [&(message.len() as i32).to_be_bytes(), message.as_bytes()].concat();
        check_code(&mut this.call(SASL_AUTHENTICATE, &body).await?)?;
        Ok(this)
    }

    /// Sends a request, and returns the body of its response.
    async fn call(&mut self, [key, version]: [i16; 2], body: &[u8]) -> Result<Bytes> {
        let mut frame = Vec::with_capacity(14 + body.len());
        frame.put_i32(10 + body.len() as i32);
        frame.put_i16(key);
        frame.put_i16(version);
        frame.put_i32(0); // correlation id
        put_string(&mut frame, ""); // client id
        frame.put_slice(body);
        self.socket.write_all(&frame).await?;
        let length = self.socket.read_u32().await.context("the agent closed a Kafka connection")?;
        let mut response = vec![0; length as usize];
        self.socket.read_exact(&mut response).await?;
        let mut response = Bytes::from(response);
        take(&mut response, 4)?; // correlation id
        Ok(response)
    }

    pub(super) async fn follow(mut self, readers: Vec<Reader>, opening: OwnedSemaphorePermit) -> Result<!> {
        let partitions = readers.into_iter().map(|reader| Partition { reader, offset: self.start });
        let mut partitions: Vec<_> = partitions.collect();
        self.fetch(&mut partitions, 0).await?;
        drop(opening);
        loop {
            self.fetch(&mut partitions, WAIT_MS).await?;
        }
    }

    async fn fetch(&mut self, partitions: &mut [Partition], wait_ms: i32) -> Result<()> {
        let mut response = self.call(FETCH, &encode_fetch(partitions, wait_ms)).await?;
        take(&mut response, 8)?; // throttle time, number of topics
        for partition in partitions {
            let length = response.try_get_i16()?;
            let name = take(&mut response, length.into())?;
            ensure!(name == partition.reader.stream, "a Kafka response has its topics in another order");
            take(&mut response, 8)?; // number of partitions, index
            check_code(&mut response).with_context(|| format!("cannot fetch {}", partition.reader.stream))?;
            take(&mut response, 20)?; // high watermark, last stable offset, number of aborted transactions
            let length = response.try_get_i32()?.max(0);
            let mut batches = take(&mut response, length.into())?;
            while !batches.is_empty() {
                partition.receive_batch(&mut batches)?;
            }
        }
        Ok(())
    }
}

impl Partition {
    fn receive_batch(&mut self, batches: &mut Bytes) -> Result<()> {
        let base_offset = batches.try_get_i64()?;
        let length = batches.try_get_i32()?;
        let mut batch = take(batches, length.into())?;
        take(&mut batch, 11)?; // leader epoch, magic, checksum, attributes
        self.offset = base_offset + i64::from(batch.try_get_i32()?) + 1;
        take(&mut batch, 30)?; // timestamps, producer
        for _ in 0..batch.try_get_i32()? {
            let mut record = take_sized(&mut batch)?;
            take(&mut record, 1)?; // attributes
            varint(&mut record)?; // timestamp
            varint(&mut record)?; // offset
            take_sized(&mut record)?; // key
            self.reader.receive(&take_sized(&mut record)?)?;
        }
        Ok(())
    }
}

fn encode_fetch(partitions: &[Partition], wait_ms: i32) -> Vec<u8> {
    let mut body = Vec::new();
    body.put_i32(-1); // replica
    body.put_i32(wait_ms);
    body.put_i32(1); // minimum bytes
    body.put_i32(FETCH_BYTES_MAX);
    body.put_i8(0); // isolation level
    body.put_i32(partitions.len() as i32);
    for partition in partitions {
        put_string(&mut body, &partition.reader.stream);
        body.put_i32(1); // number of partitions
        body.put_i32(0); // index
        body.put_i64(partition.offset);
        body.put_i32(FETCH_BYTES_MAX);
    }
    body
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    out.put_i16(text.len() as i16);
    out.put_slice(text.as_bytes());
}

fn check_code(input: &mut Bytes) -> Result<()> {
    let code = input.try_get_i16()?;
    ensure!(code == 0, "the agent returned the Kafka error {code}");
    Ok(())
}

fn take(input: &mut Bytes, length: i64) -> Result<Bytes> {
    let length = usize::try_from(length).ok().filter(|length| *length <= input.len());
    Ok(input.split_to(length.context("a Kafka response is truncated")?))
}

/// Takes a length and that many bytes. A null value is empty.
fn take_sized(input: &mut Bytes) -> Result<Bytes> {
    let length = varint(input)?.max(0);
    take(input, length)
}

fn varint(input: &mut Bytes) -> Result<i64> {
    let mut zigzag = 0;
    for shift in (0..64).step_by(7) {
        let byte = input.try_get_u8()?;
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
        }
    }
    bail!("a Kafka response has a malformed number")
}
