"""What `Simulation` shares with the simulator of the protocol: virtual time, clocks, a network, and shrinking."""
