//! The cipher suites, key exchanges and signature algorithms.

use std::sync::{Arc, LazyLock};

use rustls::CipherSuite;
use rustls::crypto::{CryptoProvider, ring};

/// Returns ring's defaults, with AES-128-GCM first: it is the fastest on current processors.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let preferred = [
            CipherSuite::TLS13_AES_128_GCM_SHA256,
            CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
            CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        ];
        #[allow(deprecated, reason = "ring lacks post-quantum key exchange, but builds quickly")]
        let mut provider = ring::default_provider();
        provider.cipher_suites.sort_by_key(|suite| !preferred.contains(&suite.suite()));
        // rustls would choose P-384 whenever a client supports it, which costs another round trip
        // and milliseconds of the event loop's thread. Every client has P-256 (RFC 8446, 9.1).
        provider.kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1];
        Arc::new(provider)
    });
    Arc::clone(&PROVIDER)
}
