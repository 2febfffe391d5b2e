//! Clients that run while a test changes the cluster.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use quorate_client::{Client, GetOptions, PutOptions};

const KEYS_OF_A_CLIENT: usize = 50;

/// Writes increasing numbers to the keys of one client and reads each back, until `stop` is set. Returns the last
/// number of each key.
pub(crate) async fn count_up(
    client: &Client,
    name: usize,
    stop: &AtomicBool,

    requests: &AtomicUsize,
) -> Vec<usize> {
    let mut acknowledged = vec![0; KEYS_OF_A_CLIENT];
    for count in 1.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = count % KEYS_OF_A_CLIENT;
        let path = format!("client{name}/{key}");
        let put = client.put(path.as_bytes(), count.to_string(), &PutOptions::default()).await;
        put.unwrap_or_else(|error| panic!("PUT {path} {count}: {error}"));
        acknowledged[key] = count;
        let got = client.get(path.as_bytes(), &GetOptions::default()).await;
        let got = got.unwrap_or_else(|error| panic!("GET {path}: {error}"));
        assert_eq!(got.expect("the write was acknowledged").value, count.to_string(), "{path}");
        requests.fetch_add(2, Ordering::Relaxed);
    }
    acknowledged
}

/// Ends the clients, even if the test panics.
pub(crate) struct StopOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
