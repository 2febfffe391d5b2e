//! Listing keys by prefix.

use bytes::Bytes;
use quorate_client::{GetOptions, KeyPage, PageSource};
use quorate_node::{Command, ListCommand, Reply};
use quorate_record::Key;

use super::{Node, NodeError, execute::global};

/// The stream of [`ListedKey`](crate::ListedKey) items that [`Node::list`] returns. It has the
/// methods of [`quorate_client::KeyStream`], and ends after the first [`NodeError`].
pub type KeyStream<'a> = quorate_client::KeyStream<'a, Node>;

impl Node {
    /// Lists the keys that start with `prefix`, sorted by their bytes. An empty prefix lists all keys.
    ///
    /// A key that exists during the whole listing is returned once. A key that is created or deleted meanwhile may be missing.
    /// The listing fails if too few replicas of some keys respond.
    #[must_use]
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> KeyStream<'_> {
        KeyStream::new(self, prefix.as_ref())
    }
}

#[doc(hidden)]
impl PageSource for Node {
    type Error = NodeError;

    async fn page_of_keys(
        &self,
        prefix: Bytes,
        after: Option<Key>,
        is_strict: bool,
    ) -> Result<KeyPage, NodeError> {
        let mut list = ListCommand::new(prefix);
        list.after = after;
        list.options = global(self.read_options(&GetOptions::default()));
        let Reply::Listed(page) = self.execute(Command::List(list)).await? else {
            unreachable!("a successful list has a page");
        };
        if is_strict && (!page.is_complete || page.unresolved_locks > 0) {
            return Err(NodeError::Unavailable("the list would be incomplete".into()));
        }
        let unreached = page.unreached.iter().map(|node| node.as_str().to_owned()).collect();
        Ok(KeyPage {
            keys: page.keys,
            next: page.next,
            is_complete: page.is_complete,
            unresolved_locks: page.unresolved_locks as u64,
            unreached,
        })
    }
}
