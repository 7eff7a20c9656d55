"""Gets each write to every replica, once and quickly, and tells a waiting writer who has it.

- Routes: `topology` computes them, `forwarding` follows them, and `detours` leads around a bad link, by the
  costs that `link_costs` measures.
- Missing writes: `catch_up` pulls them, and `arrivals` says how far each member's are.
- Acks: `acks`, with `reminders`. A `roll_call` uses them to find the writes in transit.
- A slow link: `flow_control` and `versions_ahead`.
- A slow host: `delay_meter` measures its delay, and `slow_hosts` judges it. The limit is `Tuning.slow_ms`.
"""
