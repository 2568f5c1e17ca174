//! The cipher suites and signature algorithms.

use std::sync::{Arc, LazyLock};

use rustls::CipherSuite;
use rustls::crypto::{CryptoProvider, ring};

/// Returns ring's defaults, with AES-128-GCM first: it is the fastest on current processors.
pub(super) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let preferred = [
            CipherSuite::TLS13_AES_128_GCM_SHA256,
            CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
            CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        ];
        #[allow(deprecated, reason = "ring lacks post-quantum key exchange, but builds quickly")]
        let mut provider = ring::default_provider();
        provider.cipher_suites.sort_by_key(|suite| !preferred.contains(&suite.suite()));
        Arc::new(provider)
    });
    Arc::clone(&PROVIDER)
}
