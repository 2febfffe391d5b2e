//! One authenticated connection. The `redis` crate only encodes and parses, because its connections cannot be given
//! another way to verify certificates.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::{TcpStream, ToSocketAddrs},
    os::unix::net::UnixStream,
    slice,
    time::Duration,
};

use redis::{Cmd, Parser, Value, cmd};

use super::{Info, PASSWORD_VARIABLE, RedisUrl, command, error_code, error_text, url::Address};
use crate::redis::error::{MigrationError, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

pub(super) struct Connection {
    stream: Box<dyn Stream>,
    parser: Parser,
}

impl Connection {
    pub(super) fn open(url: &RedisUrl) -> Result<Self> {
        let stream = match &url.address {
            Address::Unix(path) => {
                Box::new(unix(path).map_err(|error| unreachable("its socket", &error))?)
            }
            Address::Tcp { host, port, has_tls: false } => {
                Box::new(tcp(host, *port)?) as Box<dyn Stream>
            }
            #[cfg(feature = "tls")]
            Address::Tcp { host, port, .. } => {
                Box::new(super::tls::connect(host, url.ca_file.as_deref(), tcp(host, *port)?)?)
            }
            #[cfg(not(feature = "tls"))]
            Address::Tcp { .. } => {
                return Err(MigrationError::Refused(
                    "this binary was built without the Cargo feature `tls`".into(),
                ));
            }
        };
        let mut connection = Self { stream, parser: Parser::new() };
        let greeting = connection.call(&cmd("PING")).map_err(|error| {
            let hint = "check the port, and whether the server requires TLS (rediss://) or a client certificate";
            MigrationError::Interrupted(format!("{error}; {hint}"))
        })?;
        match error_code(&greeting) {
            Some("DENIED") => return Err(super::refused("the connection", &greeting)),
            // A server that requires no password is not sent one.
            code if code == Some("NOAUTH") || url.user.is_some() => connection.log_in(url)?,
            _ => {}
        }
        // Both are optional. The second, from Redis 7.2 on, keeps reads from changing which keys are evicted next.
        let options: [&[&[u8]]; 2] = [&[b"SETNAME", b"quorate-migration"], &[b"NO-TOUCH", b"ON"]];
        connection.pipeline(&options.map(|args| command("CLIENT", args)))?;
        Ok(connection)
    }

    fn log_in(&mut self, url: &RedisUrl) -> Result<()> {
        if url.user.is_none() && url.password.is_none() {
            return Err(MigrationError::Refused(format!(
                "Redis requires a password; set {PASSWORD_VARIABLE}"
            )));
        }
        let reply =
            self.call(cmd("AUTH").arg(&url.user).arg(url.password.as_deref().unwrap_or_default()))?;
        // The reply is not quoted, because that for an unknown command repeats the arguments.
        match error_code(&reply) {
            None => Ok(()),
            Some(_) if error_text(&reply).contains("max number of clients") => {
                Err(MigrationError::Interrupted(
                    "Redis has reached its maximum number of clients".into(),
                ))
            }
            Some(_) => Err(MigrationError::Refused(format!(
                "Redis has rejected the user or the password; in a URL, encode % as %25, or set {PASSWORD_VARIABLE} instead"
            ))),
        }
    }

    /// Identifies the server's process, if it allows `INFO`.
    pub(super) fn run_id(&mut self) -> Result<Option<String>> {
        let reply = self.call(&command("INFO", &[b"server"]))?;
        if error_code(&reply) == Some("BUSY") {
            return Err(MigrationError::Interrupted(format!(
                "Redis is not ready: {}",
                error_text(&reply)
            )));
        }
        Ok(Info::from_replies(&[reply]).and_then(|info| info.text("run_id").map(str::to_owned)))
    }

    pub(super) fn call(&mut self, command: &Cmd) -> Result<Value> {
        Ok(self.pipeline(slice::from_ref(command))?.remove(0))
    }

    pub(super) fn pipeline(&mut self, commands: &[Cmd]) -> Result<Vec<Value>> {
        self.send(commands)?;
        commands.iter().map(|_| self.receive()).collect()
    }

    pub(super) fn send(&mut self, commands: &[Cmd]) -> Result<()> {
        let bytes = commands.iter().map(Cmd::get_packed_command).collect::<Vec<_>>().concat();
        self.stream
            .write_all(&bytes)
            .and_then(|()| self.stream.flush())
            .map_err(|error| lost(&error))
    }

    /// Reads a reply or a push message.
    pub(super) fn receive(&mut self) -> Result<Value> {
        self.parser.parse_value(Uninterrupted(&mut self.stream)).map_err(|error| match error {
            _ if error.is_timeout() => lost(&format_args!("no reply within {REPLY_TIMEOUT:?}")),
            _ if error.is_io_error() => lost(&error),
            _ => MigrationError::Interrupted(
                "the server does not reply in the Redis protocol".into(),
            ),
        })
    }
}

/// Repeats a read that a signal has interrupted. The kernel does not do that for a socket with a timeout.
struct Uninterrupted<R>(R);

impl<R: Read> Read for Uninterrupted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read(buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                outcome => return outcome,
            }
        }
    }
}

fn tcp(host: &str, port: u16) -> Result<TcpStream> {
    // In a mistyped URL, the password can be in the place of the host, so only resolved addresses are shown.
    let mut failure =
        MigrationError::Interrupted("cannot resolve the host name in the Redis URL".into());
    for addr in (host, port).to_socket_addrs().into_iter().flatten() {
        let connect = || {
            let stream = TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
            stream.set_write_timeout(Some(REPLY_TIMEOUT)).map(|()| stream)
        };
        match connect() {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = unreachable(&addr.to_string(), &error),
        }
    }
    Err(failure)
}

fn unix(path: &std::path::Path) -> io::Result<UnixStream> {
    let stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    stream.set_write_timeout(Some(REPLY_TIMEOUT)).map(|()| stream)
}

fn unreachable(place: &str, error: &io::Error) -> MigrationError {
    MigrationError::Interrupted(format!("cannot connect to Redis at {place}: {error}"))
}

fn lost(cause: &dyn std::fmt::Display) -> MigrationError {
    MigrationError::Interrupted(format!("lost the connection to Redis: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_does_not_end_a_reply() {
        struct Signal(Option<ErrorKind>);
        impl Read for Signal {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                self.0.take().map_or(Ok(0), |kind| Err(kind.into()))
            }
        }
        let input = b":1".chain(Signal(Some(ErrorKind::Interrupted))).chain(&b"2\r\n"[..]);
        assert_eq!(Parser::new().parse_value(Uninterrupted(input)).unwrap(), Value::Int(12));
    }
}
