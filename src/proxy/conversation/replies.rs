//! The output of a node: passes replies and messages to the client, and follows the notices.

use bytes::{Buf, BytesMut};

use super::{
    Conversation, Ending, GIVEN_UP_MS, Input, LONG_WAIT_MS, OUTPUT_BYTES_MAX, Phase, Request,
    Stream,
};
use crate::protocol::{
    COMMANDS_MAX, Malformed, MessagePosition, NOTICE_MARKER, Notice, SessionState,
};
use crate::queue::Kind;
use crate::session::INVALIDATION;
use crate::values::ValueScanner;

/// A subscriber is disconnected once this many nodes in a row have lacked its messages.
const GAPS_MAX: u32 = 8;
/// After a short prefix, the next request has this many commands for each that was answered.
const WINDOW_GROWTH: usize = 32;

/// The position in the output of the current stream.
#[derive(Debug, Default)]
pub(super) struct Reader {
    pub(super) input: BytesMut,
    scanner: ValueScanner,
    /// Set if the next value is a pub/sub message.
    position: Option<MessagePosition>,
    /// Set within a value that is too large to hold: whether the client gets it.
    pub(super) is_streaming: Option<bool>,
    /// The description of the session that precedes the end of a request.
    state: Option<SessionState>,
    /// Set after [`Notice::Raw`].
    pub(super) is_raw: bool,
}

/// The values of a request that can only be repeated as a whole.
#[derive(Debug, Default)]
pub(super) struct Held {
    /// The length of each value, with its position if it is a message. An empty value stands for a
    /// position alone.
    values: Vec<(Option<MessagePosition>, usize)>,
    encoded: Vec<u8>,
    /// Whether the client has got some of them, because they were too large.
    pub(super) has_spilled: bool,
    has_error: bool,
}

impl Held {
    pub(super) fn bytes(&self) -> usize {
        self.encoded.len() + size_of_val(&self.values[..])
    }
}

impl Conversation {
    /// Takes bytes from the node. A value is held until it is complete, unless that takes more than
    /// `held_bytes_max`. The client then gets it in pieces, and cannot move before its end.
    pub fn receive(&mut self, bytes: &[u8], held_bytes_max: usize, now_ms: u64) {
        if self.is_counting() && self.is_move_due(now_ms) {
            self.stream = Stream::Failed;
        }
        let mut input = std::mem::take(&mut self.reader.input);
        input.extend_from_slice(bytes);
        let mut rest = &input[..];
        while !rest.is_empty() && self.ending.is_none() && self.stream != Stream::Failed {
            match self.read(rest, held_bytes_max, now_ms) {
                Ok(0) => break,
                Ok(length) => rest = &rest[length..],
                Err(Malformed) => self.stream = Stream::Failed,
            }
        }
        let used = input.len() - rest.len();
        if used > OUTPUT_BYTES_MAX {
            // The start of the next value must not keep the memory of a large one.
            input = rest.into();
        } else {
            input.advance(used);
        }
        self.reader.input = input;
    }

    /// Handles the start of the input, and returns how many bytes that has used.
    fn read(&mut self, input: &[u8], held_max: usize, now_ms: u64) -> Result<usize, Malformed> {
        if self.reader.is_raw {
            self.to_client.extend_from_slice(input);
            return Ok(input.len());
        } else if !self.reader.scanner.is_within_value() && input[0] == NOTICE_MARKER {
            let Some((notice, length)) = Notice::parse(input)? else { return Ok(0) };
            return self.handle_notice(notice, now_ms).map(|()| length);
        } else if self.stream == Stream::Greeting {
            return Err(Malformed);
        }
        let is_complete = self.reader.scanner.scan(input)?;
        let value = &input[..self.reader.scanner.scanned];
        let held = self.request.as_ref().and_then(|it| it.held.as_ref()).map_or(0, Held::bytes);
        let is_large = held + value.len() > held_max;
        let is_wanted = match self.reader.is_streaming {
            Some(is_wanted) => is_wanted,
            None if value.is_empty() || !is_complete && !is_large => return Ok(0),
            // The replies to a restored session are not the client's, and the node repeats the
            // messages among them.
            None if self.stream == Stream::Restoring => false,
            None => {
                let position = self.reader.position.take();
                if is_large {
                    self.release_held();
                }
                !self.hold(position, value) && self.admit(position, value)
            }
        };
        if is_wanted {
            self.to_client.extend_from_slice(value);
        }
        (self.reader.is_streaming, self.reader.position) =
            ((!is_complete).then_some(is_wanted), None);
        Ok(std::mem::take(&mut self.reader.scanner.scanned))
    }

    /// Keeps a value until the end of its request, if that is necessary. Returns whether it has.
    fn hold(&mut self, position: Option<MessagePosition>, value: &[u8]) -> bool {
        let Some(held) = self.request.as_mut().and_then(|it| it.held.as_mut()) else {
            return false;
        };
        let is_push = position.is_some() || value.starts_with(INVALIDATION);
        held.has_error |= value.starts_with(b"-");
        if held.has_spilled || is_push && held.values.is_empty() {
            return false;
        }
        held.values.push((position, value.len()));
        held.encoded.extend_from_slice(value);
        true
    }

    fn release_held(&mut self) {
        let Some(held) = self.request.as_mut().and_then(|it| it.held.as_mut()) else { return };
        held.has_spilled = true;
        let (values, encoded) =
            (std::mem::take(&mut held.values), std::mem::take(&mut held.encoded));
        let mut rest = &encoded[..];
        for (position, length) in values {
            let value = rest.split_off(..length).expect("the lengths add up");
            if self.admit(position, value) {
                self.to_client.extend_from_slice(value);
            }
        }
    }

    /// Notes a value that is due for the client. Returns false if the client has it already.
    fn admit(&mut self, position: Option<MessagePosition>, value: &[u8]) -> bool {
        let session = &mut self.session;
        match (position, &mut self.request) {
            (Some(position), _) if value.is_empty() => session.subscriptions.advance_to(position),
            (Some(position), _) => return session.subscriptions.admit(position),
            _ if value.starts_with(INVALIDATION) => {
                session.is_redirect_target |= !session.state().has(SessionState::TRACKS_KEYS);
                session.cache.remove(value);
            }
            (_, Some(request)) if request.group.whole.kind == Kind::Subscription => {
                session.subscriptions.note_confirmation(value);
            }
            (_, Some(request @ Request { held: None, .. })) if !value.starts_with(b">") => {
                if request.repeats > 0 {
                    request.repeats -= 1;
                    return false;
                }
                request.delivered = request.group.commands.min(request.delivered + 1);
            }
            _ => {}
        }
        true
    }

    fn handle_notice(&mut self, notice: Notice, now_ms: u64) -> Result<(), Malformed> {
        match (self.stream, notice) {
            (Stream::Greeting, Notice::Ready) if self.session.restore(&mut self.to_node) => {
                self.stream = Stream::Restoring;
            }
            (Stream::Greeting, Notice::Ready) => self.begin_service(now_ms),
            (Stream::Greeting, _) | (_, Notice::Ready | Notice::Report(_)) => {
                return Err(Malformed);
            }
            (_, Notice::State(state)) => self.reader.state = Some(state),
            (_, Notice::Message(position)) => self.reader.position = Some(position),
            (_, Notice::Gap) => {
                self.gaps += 1;
                if self.gaps >= GAPS_MAX {
                    self.end(Ending::Broken("no node has the messages that it has missed"));
                }
                self.stream = Stream::Failed;
            }
            (Stream::Restoring, Notice::End(_) | Notice::Close) => {
                if self.reader.state.take().as_ref() != Some(self.session.state()) {
                    self.end(Ending::Broken("the new node has refused its login or its state"));
                }
                self.begin_service(now_ms);
            }
            (Stream::Restoring, _) => {}
            (_, Notice::Position(position)) => {
                if !self.hold(Some(position), &[]) {
                    self.admit(Some(position), &[]);
                }
            }
            (_, Notice::Pinned(command)) => {
                let request = self.request.as_mut().ok_or(Malformed)?;
                self.queue.replace_first(&mut request.group, &command);
            }
            (_, Notice::Raw) => {
                self.release_held();
                self.reader.is_raw = true;
            }
            (_, Notice::End(answered)) => return self.end_request(answered, now_ms),
            (_, Notice::Close)
                if self.request.as_ref().is_some_and(|it| it.phase != Phase::Running) =>
            {
                self.end(Ending::Broken("the cluster no longer has the outcome of its write"));
            }
            (_, Notice::Close) => {
                self.release_held();
                self.end(Ending::Closed);
            }
        }
        Ok(())
    }

    fn begin_service(&mut self, now_ms: u64) {
        (self.stream, self.gaps, self.served_streams) = (Stream::Up, 0, self.served_streams + 1);
        let since_ms = self.failing_ms.unwrap_or(now_ms);
        self.note_wait(since_ms, now_ms);
        self.may_be_gone |= self.input == Input::Finished && now_ms - since_ms >= LONG_WAIT_MS;
        if self.first_sent_ms.is_none() || self.served_streams == 1 {
            self.failing_ms = None;
        }
        // A broadcast client has missed the invalidations since the last stream ended.
        if self.ending.is_none() {
            self.session.invalidate(&mut self.to_client);
        }
    }

    fn end_request(&mut self, answered: usize, now_ms: u64) -> Result<(), Malformed> {
        let is_valid = |it: &&Request| it.phase != Phase::InDoubt && answered <= it.group.commands;
        self.request.as_ref().filter(is_valid).ok_or(Malformed)?;
        self.release_held();
        let Request { group, phase, sent_ms, held, delivered, .. } =
            self.request.take().expect("it was just checked");
        // A write without an effect may have no record, although the client has some replies.
        let answered = if phase == Phase::Settling { answered.max(delivered) } else { answered };
        if group.whole.kind == Kind::Login && answered > 0 && held.is_some_and(|it| !it.has_error) {
            self.session.note_login(self.queue.encoded(group));
        }
        if let Some(state) = self.reader.state.take() {
            self.session.update(state, self.queue.first(answered));
        }
        let has_script = self.queue.first(answered).any(|(it, _)| it.has_script);
        self.remove_answered(answered);
        if phase == Phase::Settling {
            // The new node does not track the keys of recorded replies.
            self.session.invalidate(&mut self.to_client);
        }
        if answered > 0 {
            let window = if answered < group.commands { answered } else { self.window };
            (self.window, self.failing_ms) = (COMMANDS_MAX.min(WINDOW_GROWTH * window), None);
            self.has_answered = true;
        } else if phase == Phase::Running {
            // A blocking command has found nothing. It blocks only if it is sent alone.
            self.window = 1;
        }
        if !has_script || phase == Phase::Settling {
            self.note_wait(sent_ms, now_ms);
        }
        Ok(())
    }

    /// Takes a client to have left, if its input has ended and it has waited for long.
    fn note_wait(&mut self, since_ms: u64, now_ms: u64) {
        if self.input == Input::Ended && now_ms - since_ms >= GIVEN_UP_MS {
            self.input = Input::Abandoned;
        }
    }
}
