"""The whole product under random set-ups, workloads and faults, judged by the guarantees of the manual."""
