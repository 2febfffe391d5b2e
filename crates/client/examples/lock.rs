//! Takes a lock, uses it and releases it: `lock [ADDR…]`. The default address is 127.0.0.1:9001. Start it twice to see the
//! second process wait for the first.
//!
//! The lock has a TTL, so it is released automatically if its holder crashes. It can also expire while its holder is only
//! paused or cut off, and two workers then believe that they hold it.
//!
//! The lock's fencing token solves this, because each later holder gets a higher one. The protected resource must remember
//! the highest token that it has seen, and reject lower ones.

use std::{env, error::Error, time::Duration};

use quorate_client::{Client, ClientOptions, LockOptions};
use quorate_record::Version;
use tokio::time::sleep;

/// How long the lock outlives a crashed holder. The work may take longer, because the lock renews itself.
const LOCK_TTL: Duration = Duration::from_secs(3);

/// The resource that the lock protects.
#[derive(Default)]
struct Resource {
    greatest: Option<Version>,
}

impl Resource {
    fn change(&mut self, token: Version) -> Result<(), &'static str> {
        if self.greatest.is_some_and(|greatest| token < greatest) {
            return Err("a later holder of the lock has used the resource");
        }
        self.greatest = Some(token);
        Ok(())
    }
}

async fn work(token: Version) -> Result<(), &'static str> {
    let mut resource = Resource::default();
    for step in 1..=5 {
        sleep(Duration::from_secs(1)).await;
        resource.change(token)?;
        println!("step {step} of 5");
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut nodes: Vec<_> = env::args().skip(1).collect();
    if nodes.is_empty() {
        nodes.push("127.0.0.1:9001".into());
    }
    let client = Client::new(nodes, ClientOptions::default())?;

    let lock = client.lock(b"lock", &LockOptions::default().with_ttl(LOCK_TTL)).await?;
    println!("got the lock, token {}", lock.token());
    tokio::select! {
        done = work(lock.token()) => done?,
        lost = lock.lost() => return Err(lost.into()),
    }
    lock.release().await?;
    println!("released the lock");
    Ok(())
}
