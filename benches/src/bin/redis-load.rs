//! A closed-loop load generator for the Redis protocol, for `just measure request-costs`. Unlike
//! `redis-benchmark`, it uses several nodes at once and can follow each `SET` with `WAIT`.
//!
//! It prints `RESULT`, the number of commands, the duration in microseconds, and the number of
//! errors.

use std::{
    env,
    error::Error,
    io::{self, Write},
    time::Duration,
};

use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    task::JoinSet,
    time::Instant,
};

const USAGE: &str = "usage: redis-load ADDRESS[,ADDRESS...] load|get|set|set-wait|incr \
                     CONNECTIONS PIPELINE KEYS SECONDS";
const VALUE: &str = concat!(
    "vvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvv",
    "vvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvv"
);

#[derive(Clone)]
struct Load {
    /// `load` sets each key once, however long that takes.
    mix: String,
    connections: u64,
    pipeline: u64,
    keys: u64,
    end: Instant,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = env::args().skip(1).collect();
    let [addresses, mix, connections, pipeline, keys, seconds] = &args[..] else {
        return Err(USAGE.into());
    };
    let connections = connections.parse()?;
    let pipeline = pipeline.parse()?;
    let keys = keys.parse()?;
    let start = Instant::now();
    let end = start + Duration::from_secs(seconds.parse()?);
    let load = Load { mix: mix.clone(), connections, pipeline, keys, end };
    let mut clients = JoinSet::new();
    for (number, address) in (0..connections).zip(addresses.split(',').cycle()) {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        clients.spawn(load.clone().run(BufReader::new(socket), number));
    }
    let mut commands = 0;
    let mut errors = 0;
    while let Some(counts) = clients.join_next().await {
        let counts = counts??;
        commands += counts.0;
        errors += counts.1;
    }
    writeln!(io::stdout(), "RESULT {commands} {} {errors}", start.elapsed().as_micros())?;
    Ok(())
}

impl Load {
    /// Returns the number of commands and of errors.
    async fn run(self, mut socket: BufReader<TcpStream>, number: u64) -> io::Result<(u64, u64)> {
        let mut commands = 0;
        let mut errors = 0;
        let mut random = number + 1;
        let mut requests = Vec::new();
        let mut line = Vec::new();
        let is_load = self.mix == "load";
        while if is_load {
            commands * self.connections < self.keys
        } else {
            Instant::now() < self.end
        } {
            requests.clear();
            let mut replies = 0;
            for _ in 0..self.pipeline {
                // Knuth's linear congruential generator for MMIX.
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let index =
                    if is_load { commands * self.connections + number } else { random >> 32 };
                replies +=
                    self.add_requests(&format!("k{:07}", index % self.keys), &mut requests)?;
                commands += 1;
            }
            socket.write_all(&requests).await?;
            while replies > 0 {
                line.clear();
                if socket.read_until(b'\n', &mut line).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                let is_error = line[0] == b'-' || line.starts_with(b"$-1");
                errors += u64::from(is_error);
                // The values have no line breaks, so a bulk string is two lines.
                replies -= u64::from(is_error || line[0] != b'$');
            }
        }
        Ok((commands, errors))
    }

    /// Returns the number of replies that they will get.
    fn add_requests(&self, key: &str, out: &mut Vec<u8>) -> io::Result<u64> {
        let requests: &[&[&str]] = match self.mix.as_str() {
            "get" => &[&["GET", key]],
            "set" | "load" => &[&["SET", key, VALUE]],
            "set-wait" => &[&["SET", key, VALUE], &["WAIT", "1", "0"]],
            "incr" => &[&["INCR", "counter"]],
            _ => return Err(io::Error::other(USAGE)),
        };
        for args in requests {
            write!(out, "*{}\r\n", args.len())?;
            args.iter().try_for_each(|arg| write!(out, "${}\r\n{arg}\r\n", arg.len()))?;
        }
        Ok(requests.len() as u64)
    }
}
