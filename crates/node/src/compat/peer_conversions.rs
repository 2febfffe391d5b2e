//! Converts the two former families of peer messages to and from [`PeerMessage`].
//!
//! A conversion to a former type fails, and returns its argument, if that type has no such message.

use super::{ExtensionMessage, ExtensionRequest, ExtensionResponse, Message, Request, Response};
use crate::{PeerMessage, PeerRequest, PeerResponse, WireFormat};

impl From<Request> for PeerRequest {
    fn from(body: Request) -> Self {
        match body {
            Request::Ping { wall_ms } => Self::Ping { wall_ms },
            Request::Meet { wall_ms, incarnation, progress } => {
                Self::Status { wall_ms, incarnation, progress }
            }
            Request::Report => Self::RaiseFloor,
            Request::Put { key, record, hint_for } => Self::Put { key, record, hint_for },
            Request::Get { key, from_hints, known } => Self::Get { key, from_hints, known },
            Request::Version { key } => Self::Version { key },
            Request::Merge { records } => Self::Merge { records },
            Request::Digests { spans } => Self::Digests { spans },
            Request::Overview { salt, whole } => Self::Overview { salt, whole },
            Request::Sketches { groups } => Self::Sketches { groups },
            Request::List { span } => Self::ListStamps { span },
            Request::Fetch { tokens } => Self::Fetch { tokens },
        }
    }
}

impl TryFrom<PeerRequest> for Request {
    type Error = PeerRequest;

    fn try_from(body: PeerRequest) -> Result<Self, PeerRequest> {
        Ok(match body {
            PeerRequest::Ping { wall_ms } => Self::Ping { wall_ms },
            PeerRequest::Status { wall_ms, incarnation, progress } => {
                Self::Meet { wall_ms, incarnation, progress }
            }
            PeerRequest::RaiseFloor => Self::Report,
            PeerRequest::Put { key, record, hint_for } => Self::Put { key, record, hint_for },
            PeerRequest::Get { key, from_hints, known } => Self::Get { key, from_hints, known },
            PeerRequest::Version { key } => Self::Version { key },
            PeerRequest::Merge { records } => Self::Merge { records },
            PeerRequest::Digests { spans } => Self::Digests { spans },
            PeerRequest::Overview { salt, whole } => Self::Overview { salt, whole },
            PeerRequest::Sketches { groups } => Self::Sketches { groups },
            PeerRequest::ListStamps { span } => Self::List { span },
            PeerRequest::Fetch { tokens } => Self::Fetch { tokens },
            other => return Err(other),
        })
    }
}

impl From<Response> for PeerResponse {
    fn from(body: Response) -> Self {
        match body {
            Response::Pong { wall_ms } => Self::Pong { wall_ms },
            Response::Met { wall_ms, standing } => Self::Status { wall_ms, standing },
            Response::Reported(floor) => Self::Floor(floor),
            Response::Put(outcome) => Self::Put(outcome),
            Response::Found(record) => Self::Found(record),
            Response::Version(version) => Self::Version(version),
            Response::Merged(outcomes) => Self::Merged(outcomes),
            Response::Digests(digests) => Self::Digests(digests),
            Response::Overview(overview) => Self::Overview(overview),
            Response::Sketches(groups) => Self::Sketches(groups),
            Response::Listed { items, complete } => Self::Stamps { items, complete },
            Response::Fetched(records) => Self::Fetched(records),
            Response::Refused(why) => Self::Refused(why),
            Response::Uncounted(body) => Self::Uncounted(Box::new((*body).into())),
        }
    }
}

impl TryFrom<PeerResponse> for Response {
    type Error = PeerResponse;

    fn try_from(body: PeerResponse) -> Result<Self, PeerResponse> {
        Ok(match body {
            PeerResponse::Pong { wall_ms } => Self::Pong { wall_ms },
            PeerResponse::Status { wall_ms, standing } => Self::Met { wall_ms, standing },
            PeerResponse::Floor(floor) => Self::Reported(floor),
            PeerResponse::Put(outcome) => Self::Put(outcome),
            PeerResponse::Found(record) => Self::Found(record),
            PeerResponse::Version(version) => Self::Version(version),
            PeerResponse::Merged(outcomes) => Self::Merged(outcomes),
            PeerResponse::Digests(digests) => Self::Digests(digests),
            PeerResponse::Overview(overview) => Self::Overview(overview),
            PeerResponse::Sketches(groups) => Self::Sketches(groups),
            PeerResponse::Stamps { items, complete } => Self::Listed { items, complete },
            PeerResponse::Fetched(records) => Self::Fetched(records),
            PeerResponse::Refused(why) => Self::Refused(why),
            PeerResponse::Uncounted(body) => {
                let body = Self::try_from(*body)
                    .map_err(|body| PeerResponse::Uncounted(Box::new(body)))?;
                Self::Uncounted(Box::new(body))
            }
            other => return Err(other),
        })
    }
}

impl From<ExtensionRequest> for PeerRequest {
    fn from(body: ExtensionRequest) -> Self {
        match body {
            ExtensionRequest::RaiseLevel { level } => Self::RaiseLevel { level },
            ExtensionRequest::Promise { key, version, condition } => {
                Self::Promise { key, version, condition }
            }
            ExtensionRequest::PromiseToSettle { key, version } => {
                Self::PromiseToSettle { key, version }
            }
            ExtensionRequest::WriteBack { key, record } => Self::WriteBack { key, record },
            ExtensionRequest::ListPromises { after } => Self::ListPromises { after },
            ExtensionRequest::Layout(letter) => Self::Layout(letter),
            ExtensionRequest::ListKeys { prefix, after, limit } => {
                Self::ListKeys { prefix, after, limit }
            }
            ExtensionRequest::Watch { key, above, timeout } => Self::Watch { key, above, timeout },
            ExtensionRequest::Usage { own } => Self::Usage { own },
            ExtensionRequest::Unknown => Self::Unknown,
        }
    }
}

impl TryFrom<PeerRequest> for ExtensionRequest {
    type Error = PeerRequest;

    fn try_from(body: PeerRequest) -> Result<Self, PeerRequest> {
        Ok(match body {
            PeerRequest::RaiseLevel { level } => Self::RaiseLevel { level },
            PeerRequest::Promise { key, version, condition } => {
                Self::Promise { key, version, condition }
            }
            PeerRequest::PromiseToSettle { key, version } => Self::PromiseToSettle { key, version },
            PeerRequest::WriteBack { key, record } => Self::WriteBack { key, record },
            PeerRequest::ListPromises { after } => Self::ListPromises { after },
            PeerRequest::Layout(letter) => Self::Layout(letter),
            PeerRequest::ListKeys { prefix, after, limit } => {
                Self::ListKeys { prefix, after, limit }
            }
            PeerRequest::Watch { key, above, timeout } => Self::Watch { key, above, timeout },
            PeerRequest::Usage { own } => Self::Usage { own },
            // A driver of the former API treats later messages as the release that had this API did.
            later if later.format() == WireFormat::Tagged => Self::Unknown,
            other => return Err(other),
        })
    }
}

impl From<ExtensionResponse> for PeerResponse {
    fn from(body: ExtensionResponse) -> Self {
        match body {
            ExtensionResponse::Level(level) => Self::Level(level),
            ExtensionResponse::Promised(record) => Self::Promised(record),
            ExtensionResponse::Below(timestamp) => Self::Below(timestamp),
            ExtensionResponse::Put(outcome) => Self::Put(outcome),
            ExtensionResponse::Promises { promises, next } => Self::Promises { promises, next },
            ExtensionResponse::Layout(letter) => Self::Layout(letter),
            ExtensionResponse::Keys { keys, has_more, horizon } => {
                Self::Keys { keys, has_more, horizon }
            }
            ExtensionResponse::Usage(usage) => Self::Usage(usage),
            ExtensionResponse::Unsupported => Self::Unsupported,
            ExtensionResponse::Refused(why) => Self::Refused(why),
            ExtensionResponse::Unknown => Self::Unknown,
            ExtensionResponse::Holds(record) => Self::ConditionFailed(record),
            ExtensionResponse::Stored => Self::Changed,
            ExtensionResponse::Uncounted(body) => Self::Uncounted(Box::new((*body).into())),
        }
    }
}

impl TryFrom<PeerResponse> for ExtensionResponse {
    type Error = PeerResponse;

    fn try_from(body: PeerResponse) -> Result<Self, PeerResponse> {
        Ok(match body {
            PeerResponse::Level(level) => Self::Level(level),
            PeerResponse::Promised(record) => Self::Promised(record),
            PeerResponse::Below(timestamp) => Self::Below(timestamp),
            PeerResponse::Put(outcome) => Self::Put(outcome),
            PeerResponse::Promises { promises, next } => Self::Promises { promises, next },
            PeerResponse::Layout(letter) => Self::Layout(letter),
            PeerResponse::Keys { keys, has_more, horizon } => {
                Self::Keys { keys, has_more, horizon }
            }
            PeerResponse::Usage(usage) => Self::Usage(usage),
            PeerResponse::Unsupported => Self::Unsupported,
            PeerResponse::Refused(why) => Self::Refused(why),
            PeerResponse::Log(_) | PeerResponse::Unknown => Self::Unknown,
            PeerResponse::ConditionFailed(record) => Self::Holds(record),
            PeerResponse::Changed => Self::Stored,
            PeerResponse::Uncounted(body) => {
                let body = Self::try_from(*body)
                    .map_err(|body| PeerResponse::Uncounted(Box::new(body)))?;
                Self::Uncounted(Box::new(body))
            }
            other => return Err(other),
        })
    }
}

impl From<Message> for PeerMessage {
    fn from(message: Message) -> Self {
        match message {
            Message::Request { id, time_left, body } => {
                Self::Request { id, time_left, body: body.into() }
            }
            Message::Response { id, notes, body } => {
                Self::Response { id, fence: notes, format: WireFormat::Base, body: body.into() }
            }
        }
    }
}

impl TryFrom<PeerMessage> for Message {
    type Error = PeerMessage;

    fn try_from(message: PeerMessage) -> Result<Self, PeerMessage> {
        match message {
            PeerMessage::Request { id, time_left, body } => match body.try_into() {
                Ok(body) => Ok(Self::Request { id, time_left, body }),
                Err(body) => Err(PeerMessage::Request { id, time_left, body }),
            },
            PeerMessage::Response { id, fence, format: format @ WireFormat::Base, body } => {
                match body.try_into() {
                    Ok(body) => Ok(Self::Response { id, notes: fence, body }),
                    Err(body) => Err(PeerMessage::Response { id, fence, format, body }),
                }
            }
            other => Err(other),
        }
    }
}

impl From<ExtensionMessage> for PeerMessage {
    fn from(message: ExtensionMessage) -> Self {
        match message {
            ExtensionMessage::Request { id, time_left, body } => {
                Self::Request { id, time_left, body: body.into() }
            }
            ExtensionMessage::Response { id, notes, body } => {
                Self::Response { id, fence: notes, format: WireFormat::Tagged, body: body.into() }
            }
        }
    }
}

impl TryFrom<PeerMessage> for ExtensionMessage {
    type Error = PeerMessage;

    fn try_from(message: PeerMessage) -> Result<Self, PeerMessage> {
        match message {
            PeerMessage::Request { id, time_left, body } => match body.try_into() {
                Ok(body) => Ok(Self::Request { id, time_left, body }),
                Err(body) => Err(PeerMessage::Request { id, time_left, body }),
            },
            PeerMessage::Response { id, fence, format: WireFormat::Tagged, body } => {
                let body = body.try_into().unwrap_or(ExtensionResponse::Unknown);
                Ok(Self::Response { id, notes: fence, body })
            }
            other => Err(other),
        }
    }
}
