//! The lines of one key.

use std::sync::Arc;

use quorate_client::{Client, Consistency};
use quorate_record::{Key, Sibling};
use quorate_tree::PageAddress;
use twox_hash::XxHash3_64;

use crate::{
    Entry, TransferError,
    collection::{
        lines::{PartLines, TreeLine},
        live::{Event, Form, TreeRead},
    },
    ledger::is_ledger_data,
};

/// The facts about a key whose lines have been written.
pub(super) struct KeyOutcome {
    pub(super) has_value: bool,
    /// Whether it has a collection that has lost pages.
    pub(super) is_partial: bool,
    /// The [`page_hash`] of each page.
    pub(super) pages: Vec<u64>,
}

/// Identifies a page in little memory.
pub(super) fn page_hash(address: PageAddress) -> u64 {
    XxHash3_64::oneshot(address.to_string().as_bytes())
}

/// Passes whole lines to `sink`. If `values` are a root, this reads its tree.
pub(super) async fn write_key(
    client: &Arc<Client>,
    form: Form,
    key: &Key,
    mut values: Vec<Sibling>,
    mut sink: impl FnMut(Vec<u8>) -> Result<(), TransferError>,
) -> Result<KeyOutcome, TransferError> {
    values.retain(|it| !is_ledger_data(key, &it.value));
    let mut parts = PartLines::new(key.clone());
    let mut pages = Vec::new();
    let each = |event| match (form, event) {
        (Form::Elements, Event::Part(part)) => sink(parts.part(part)),
        (Form::Elements, Event::Restart) => sink(parts.discard()),
        (Form::Stored, Event::Page(address, page)) => {
            pages.push(page_hash(address));
            sink(TreeLine::Page(address, page).encode())
        }
        _ => Ok(()),
    };
    let read = TreeRead { client, key, form, consistency: Consistency::Quorum };
    let lost = read.run(&mut values, each).await?;

    let line = match (lost, form) {
        (Some(lost), Form::Elements) => Some(parts.end(values.remove(0), lost)),
        (Some(_), Form::Stored) => Some(TreeLine::Root(key.clone(), values.remove(0)).encode()),
        (None, _) => {
            Entry::of_siblings(key.clone(), values).map(|(it, version)| it.to_line(&version))
        }
    };
    let has_value = line.map(sink).transpose()?.is_some();
    Ok(KeyOutcome { has_value, is_partial: lost > Some(0), pages })
}
