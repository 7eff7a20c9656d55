"""Anti-entropy: sessions that compare digests, repair differences and bootstrap a joiner, and the handover."""
