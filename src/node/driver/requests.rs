//! Dispatch of the frontends' requests.

use super::Driver;
use super::admission::Execute;
use super::blocked::Blocking;
use super::hand_over::HandOver;
use super::regulars::Client;
use crate::node::handle::Request;
use crate::replica::RequestId;

impl Driver {
    pub(super) fn handle_request(&mut self, request: Request, client: Client) {
        match request {
            Request::Execute { batch, reply, share, .. } => {
                self.admit(Execute { batch, reply, share, client });
            }
            Request::Wait { ticket, call, origin, begun, reply, .. } => {
                self.wait(ticket, call, origin, Blocking { begun: Some(begun), reply });
            }
            Request::Leave { ticket } => {
                if let Some(request) = self.blocked.request(ticket) {
                    self.replica.stop_waiting(request);
                }
            }
            Request::HandOver { done } => {
                self.monitor.is_stopping = true;
                self.hand_over = Some(HandOver::wanted(done));
            }
            Request::Health { reply } => drop(reply.send(Some(self.replica.health()))),
            Request::Administer { action, reply } => {
                self.last_request += 1;
                self.administering.insert(RequestId(self.last_request), reply);
                self.replica.administer(RequestId(self.last_request), action);
            }
            Request::Follow { reply } => {
                self.replica.ask_everybody();
                let _ = reply.send(self.following.follow(self.replica.raft()));
            }
            Request::Status { digest, reply } => {
                let mut status = self.status();
                if !digest {
                    let _ = reply.send(status);
                    return;
                }
                let view = self.replica.view();
                self.answer_away(reply, move || {
                    status.digest = Some(view.digest());
                    status
                });
            }
        }
    }
}
