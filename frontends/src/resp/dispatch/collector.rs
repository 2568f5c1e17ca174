//! Reply collector: the sink of a direct request, which passes the replies on as values.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::memory::Reservation;
use tokio::sync::mpsc;

use super::context::ClientContext;
use super::sink::Sink;
use crate::backend::command_request::CommandOutcome;
use crate::resp::codec::encode::Protocol;
use crate::resp::shared::buffer_usage::BufferShare;

/// Complete replies, and an array whose elements are still arriving.
pub(super) struct Collector<'a> {
    context: ClientContext<'a>,
    replies: Vec<Reply>,
    /// The length and the elements of EXEC's array.
    array: Option<(usize, Vec<Reply>)>,
    outcomes: mpsc::Sender<Vec<CommandOutcome>>,
    /// The number of outcomes that have been sent.
    reported: usize,
    /// The memory of a blocked command.
    share: BufferShare<'a>,
    reservation: Option<Reservation>,
    work_bytes: usize,
}

impl<'a> Collector<'a> {
    pub(super) fn new(
        context: ClientContext<'a>,
        outcomes: mpsc::Sender<Vec<CommandOutcome>>,
    ) -> Self {
        Self {
            context,
            replies: Vec::new(),
            array: None,
            outcomes,
            reported: 0,
            share: BufferShare::of(&context.shared.buffer_usage),
            reservation: None,
            work_bytes: 0,
        }
    }

    pub(super) fn reported(&self) -> usize {
        self.reported
    }

    pub(super) async fn report(&mut self, outcomes: Vec<CommandOutcome>) {
        if !outcomes.is_empty() {
            self.reported += outcomes.len();
            // The receiver is dropped only together with this future.
            let _ = self.outcomes.send(outcomes).await;
        }
    }

    pub(super) async fn report_replies(&mut self) {
        let replies = self.take();
        self.report(replies.into_iter().map(CommandOutcome::Reply).collect()).await;
    }

    /// Reports the complete replies, and waits until the receiver has freed them. The channel holds
    /// one message, and the receiver takes the next only after it has encoded the previous one.
    async fn drain(&mut self) {
        self.report_replies().await;
        let _ = self.outcomes.send(Vec::new()).await;
        let _ = self.outcomes.reserve().await;
    }

    fn close_full_array(&mut self) {
        let full = self.array.take_if(|(length, elements)| elements.len() == *length);
        self.replies.extend(full.map(|(_, elements)| Reply::Array(elements)));
    }

    pub(super) fn take(&mut self) -> Vec<Reply> {
        std::mem::take(&mut self.replies)
    }
}

impl Sink for Collector<'_> {
    fn put(&mut self, reply: Reply, _: Protocol) {
        let target = self.array.as_mut().map_or(&mut self.replies, |(_, elements)| elements);
        target.push(reply);
        self.close_full_array();
    }

    fn begin_array(&mut self, length: usize) {
        self.array = Some((length, Vec::with_capacity(length)));
        self.close_full_array();
    }

    fn hold_replies(&mut self, reservation: Option<Reservation>) {
        self.reservation = reservation;
    }

    async fn release_replies(&mut self) {
        if let Some(_reservation) = self.reservation.take() {
            Box::pin(self.drain()).await;
        }
    }

    /// Drops the confirmations of a subscription, which is reported as a whole.
    fn put_encoded(&mut self, _confirmations: &[u8]) {}

    async fn pass_on(&mut self) {
        self.report_replies().await;
    }

    fn try_reserve(&mut self, bytes: usize) -> bool {
        let shared = self.context.shared;
        let has_grown = self.share.set(bytes);
        let fits = !has_grown || shared.buffer_usage.bytes() <= shared.options.max_held_bytes;
        if !fits {
            self.release(bytes);
        }
        fits
    }

    fn release(&mut self, _bytes: usize) {
        self.share.set(0);
    }

    fn work_bytes(&mut self) -> &mut usize {
        &mut self.work_bytes
    }
}
