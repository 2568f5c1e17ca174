//! The web console under `/ui`: an embedded page, and the routes that only it uses.
//!
//! The page is public and contains no data. Its requests to `/ui/api/` carry the user's
//! credentials, and are refused if another site has caused them.

mod page;
pub(crate) mod playground;
mod site;

pub(super) use page::{Mode, is_page, respond};
pub(super) use site::{API, add_headers};
