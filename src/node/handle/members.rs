//! Membership requests from any node: finds the leader, and retries through elections.

use std::time::Duration;

use raftkv_frontends::{Error, Unavailable};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::members::MemberRequest;
use tokio::time::{Instant, sleep, timeout_at};

/// No attempt begins after this time, which leaves the last one enough time to be refused.
const RETRY_PERIOD: Duration = Duration::from_secs(11);
const DEADLINE: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Repeats `attempt` until it is decided or the time is up. After an unknown outcome, the result is
/// success or unknown.
pub(super) async fn retry<F: Future<Output = Result<Reply, Error>>>(
    request: &MemberRequest,
    mut attempt: impl FnMut() -> F,
) -> Result<Reply, Error> {
    let (start, mut is_in_doubt) = (Instant::now(), false);
    loop {
        let result = timeout_at(start + DEADLINE, attempt()).await.unwrap_or(Err(Error::Unknown));
        is_in_doubt |=
            result == Err(Error::Unknown) && !matches!(request, MemberRequest::CheckSite(_));
        let may_retry = match &result {
            Ok(reply) => matches!(reply, Reply::Error(text) if text.starts_with(b"TRYAGAIN")),
            // Repeating it would move the leadership a second time.
            Err(Error::Unknown) => *request != MemberRequest::TransferLeader(None),
            Err(Error::NotLeader { .. } | Error::NoLeader) => true,
            Err(Error::Unavailable(reason)) => *reason == Unavailable::Overloaded,
        };
        if !may_retry || start.elapsed() >= RETRY_PERIOD {
            return match result {
                Ok(Reply::Integer(_)) if is_in_doubt => Ok(Reply::Integer(1)),
                _ if is_in_doubt => Err(Error::Unknown),
                Err(Error::NotLeader { .. }) => Err(Error::NoLeader),
                result => result,
            };
        }
        sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use Error::{NoLeader, Unknown};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unknown_outcome_never_becomes_a_failure() {
        let remove = MemberRequest::Remove("A".parse().unwrap());
        let (done, refused) = (Ok(Reply::Integer(1)), Ok(Reply::error("ERR no")));
        for (request, first, later, expected) in [
            (&remove, Err(NoLeader), done.clone(), done.clone()),
            (&remove, Ok(Reply::error("TRYAGAIN busy")), refused.clone(), refused.clone()),
            (&remove, Err(NoLeader), Err(NoLeader), Err(NoLeader)),
            (&remove, Err(Unknown), Ok(Reply::Integer(0)), done.clone()),
            (&remove, Err(Unknown), refused, Err(Unknown)),
            (&remove, Err(Unknown), Err(NoLeader), Err(Unknown)),
            (&MemberRequest::TransferLeader(None), Err(Unknown), done, Err(Unknown)),
        ] {
            let mut next = first;
            let attempt = || std::future::ready(std::mem::replace(&mut next, later.clone()));
            assert_eq!(retry(request, attempt).await, expected);
        }
    }
}
