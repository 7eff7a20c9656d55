"""How writes spread: routes between members and regions, gaps and their pulls, flow control, acks, and slow hosts."""
