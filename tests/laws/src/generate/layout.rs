//! The messages of the vote on layout changes.

use std::{collections::BTreeMap, sync::Arc};

use arbitrary::{Error, Result, Unstructured};
use quorate_layout::{
    Ballot, ChangeProgress, Epoch, EpochAnswer, Layout, LayoutNode, Letter, MAX_ADDR_BYTES,
    Question, Vote,
};
use quorate_record::NodeId;
use quorate_ring::{MAX_NODES, MAX_VNODES, MAX_ZONE_BYTES, RingNode};

use super::fields::{list, node_id, option, timestamp};

pub(super) fn request(input: &mut Unstructured<'_>) -> Result<Letter<Question>> {
    let body = match input.int_in_range(0..=6)? {
        0 => Question::Latest,
        1 => Question::Learn(epoch(input)?),
        2 => Question::Prepare(ballot(input)?),
        3 => Question::Accept(ballot(input)?, epoch(input)?),
        4 => Question::Votes,
        5 => Question::Progress,
        _ => Question::Join(option(input, address)?),
    };
    letter(input, body)
}

pub(super) fn response(input: &mut Unstructured<'_>) -> Result<Letter<EpochAnswer>> {
    let body = match input.int_in_range(0..=6)? {
        0 => EpochAnswer::Epoch(epoch(input)?),
        1 => EpochAnswer::Noted,
        2 => EpochAnswer::Promised(ballot(input)?, vote(input)?, timestamp(input)?),
        3 => EpochAnswer::Accepted(ballot(input)?),
        4 => EpochAnswer::Outvoted(ballot(input)?),
        5 => EpochAnswer::Votes(vote(input)?, input.arbitrary()?),
        _ => EpochAnswer::Progress(progress(input)?),
    };
    letter(input, body)
}

fn letter<B>(input: &mut Unstructured<'_>, body: B) -> Result<Letter<B>> {
    Ok(Letter::new(input.arbitrary()?, input.arbitrary()?, incarnations(input)?, body))
}

fn incarnations(input: &mut Unstructured<'_>) -> Result<BTreeMap<NodeId, u64>> {
    list(input, MAX_NODES, |input| Ok((node_id(input)?, input.arbitrary()?)))
        .map(BTreeMap::from_iter)
}

fn ballot(input: &mut Unstructured<'_>) -> Result<Ballot> {
    let (round, incarnation) = input.arbitrary()?;
    Ok(Ballot { round, node: node_id(input)?, incarnation })
}

fn vote(input: &mut Unstructured<'_>) -> Result<Vote> {
    Ok(Vote {
        promised: option(input, ballot)?,
        accepted: option(input, |input| Ok((ballot(input)?, epoch(input)?)))?,
    })
}

fn progress(input: &mut Unstructured<'_>) -> Result<ChangeProgress> {
    let mut progress = ChangeProgress::default();
    (progress.is_ready, progress.hints, progress.records) = input.arbitrary()?;
    progress.done = list(input, MAX_NODES, node_id)?;
    progress.missing = list(input, MAX_NODES, node_id)?;
    Ok(progress)
}

fn epoch(input: &mut Unstructured<'_>) -> Result<Arc<Epoch>> {
    let mut epoch = Epoch::founding(layout(input)?);
    epoch.number = input.arbitrary()?;
    epoch.after = option(input, layout)?;
    epoch.lost = list(input, MAX_NODES, node_id)?.into_iter().collect();
    epoch.floor = timestamp(input)?;
    epoch.incarnations = incarnations(input)?;
    Ok(Arc::new(epoch))
}

/// Fails if the layout has more vnodes in total than a ring allows.
fn layout(input: &mut Unstructured<'_>) -> Result<Layout> {
    let mut nodes = vec![layout_node(input)?];
    nodes.extend(list(input, MAX_NODES - 1, layout_node)?);
    nodes.sort_by_key(|node| node.place.id);
    nodes.dedup_by_key(|node| node.place.id);
    let vnodes = input.int_in_range(1..=MAX_VNODES)?;
    let n = input.int_in_range(1..=nodes.len())?;
    let r = input.int_in_range(1..=n)?;
    let w = input.int_in_range(1..=n)?;
    Layout::new(nodes, vnodes, n, r, w).map_err(|_| Error::IncorrectFormat)
}

fn layout_node(input: &mut Unstructured<'_>) -> Result<LayoutNode> {
    let id = node_id(input)?;
    let zone = option(input, |input| text(input, MAX_ZONE_BYTES))?.filter(|zone| !zone.is_empty());
    let weight = f64::from(input.int_in_range(1..=1000_u16)?) / 10.0;
    Ok(LayoutNode::new(RingNode { id, zone, weight }).at(option(input, address)?))
}

fn address(input: &mut Unstructured<'_>) -> Result<String> {
    text(input, MAX_ADDR_BYTES)
}

fn text(input: &mut Unstructured<'_>, max_bytes: usize) -> Result<String> {
    // Each of these characters takes one or two bytes.
    let bytes = list(input, max_bytes, Unstructured::arbitrary::<u8>)?;
    let mut text: String = bytes.into_iter().map(char::from).collect();
    while text.len() > max_bytes {
        text.pop();
    }
    Ok(text)
}
