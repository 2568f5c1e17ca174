//! The authenticated identity of the peer at the other end of an incoming connection.

use std::sync::Arc;

use raftkv_storage::types::NodeId;
use raftkv_tls::certificate::Certificate;
use raftkv_tls::node::NodeTls;
use tonic::{Request, Status};

/// The nodes as which a connection may speak. One without TLS may speak as any node.
#[derive(Clone, Debug, Default)]
pub struct Identity(pub(super) Option<(Arc<Certificate>, Arc<NodeTls>)>);

impl Identity {
    /// Returns the identity in a verified certificate, unless that is clearly an application's.
    pub(crate) fn from_certificate(der: &[u8], tls: &Arc<NodeTls>) -> Result<Self, String> {
        let certificate = Certificate::parse(der)?;
        // This CA marks its nodes, so a certificate without any mark is an application's.
        if tls.current().certificate.declares_node
            && !(certificate.declares_node || certificate.states_usage)
        {
            return Err("the certificate has neither a node URI nor the usage serverAuth".into());
        }
        Ok(Self(Some((Arc::new(certificate), Arc::clone(tls)))))
    }

    /// Returns the identity that the listener has attached to a request.
    pub fn of<T>(request: &Request<T>) -> Self {
        request.extensions().get::<Self>().cloned().unwrap_or_default()
    }

    /// Fails unless the connection may speak as some node.
    pub(crate) fn check_peer(&self) -> Result<(), Status> {
        match &self.0 {
            Some((it, _)) if !it.nodes().iter().any(|id| self.check_sender(*id).is_ok()) => {
                Err(Status::permission_denied(format!(
                    "the certificate names {}, not a member of this cluster",
                    it.describe_nodes()
                )))
            }
            _ => Ok(()),
        }
    }

    /// Fails unless the connection may speak as the node that a message gives as its sender.
    pub fn check_sender(&self, id: NodeId) -> Result<(), Status> {
        let Some((certificate, tls)) = &self.0 else { return Ok(()) };
        certificate.check_node(id).map_err(Status::permission_denied)?;
        if certificate.declares_node
            || tls.members.contains(id)
            || tls.members.has_login(certificate)
        {
            return Ok(());
        }
        Err(Status::permission_denied(format!("{id} is not a member of this cluster")))
    }
}
