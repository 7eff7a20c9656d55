# Alerts for crdtcache. Add this file to `rule_files`. docs/troubleshooting.md has the cure for each condition.
#
# All alerts are for a scraped target, whatever its label `node` is.
groups:
  - name: crdtcache
    rules:
      - alert: CrdtcacheCutOff
        expr: max by (job, instance) (crdtcache_condition{kind="cut_off"}) > 0
        for: 60s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no other host, so it misses their log-outs and invalidations"
          description: Check the firewall, peers= and advertise=. `crdtcache status` on the host names the addresses.

      - alert: CrdtcacheRegionCutOff
        expr: max by (job, instance) (crdtcache_condition{kind="region"}) > 0
        for: 60s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no node of another region"
          description: Both sides go on, and merge when the link is back. `crdtcache status` names the region.

      - alert: CrdtcacheRefused
        expr: max by (job, instance) (crdtcache_condition{kind="refused"}) > 0
        for: 20s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} and one of its peers= refuse each other"
          description: Give both the same cluster= and secret= or tls=.

      - alert: CrdtcacheLagging
        expr: >-
          max by (job, instance, region) ({__name__=~"crdtcache_(send_)?lag_seconds"}) > 10
          unless max by (job, instance, region) (crdtcache_peers_connected) == 0
        for: 60s
        labels: {severity: warning}
        annotations:
          summary: "writes between {{ $labels.instance }} and {{ $labels.region }} take {{ $value | humanizeDuration }}"
          description: The link carries less than is written. Write less or smaller values, or widen the link.

      - alert: CrdtcacheBadLink
        expr: max by (job, instance) (crdtcache_condition{kind="link"}) > 0
        for: 600s
        labels: {severity: warning}
        annotations:
          summary: "a link of {{ $labels.instance }} is dead, slow or lossy"
          description: Writes take a detour, or arrive late. Within a region, users may see old values. `crdtcache status` names the link.

      - alert: CrdtcacheDiskFailing
        expr: max by (job, instance) (crdtcache_condition{kind="disk"}) > 0
        for: 60s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot save its cache, or found its file damaged"
          description: Free space, or correct the permissions of path=. `crdtcache status` names the error.

      - alert: CrdtcacheOverflowFailing
        expr: max by (job, instance) (crdtcache_condition{kind="overflow"}) > 0
        for: 180s
        labels: {severity: warning}
        annotations:
          summary: "the overflow store of {{ $labels.instance }} is away, full or slow, or has lost values"
          description: Evicted values may be misses. `crdtcache status` names the fault.

      # No `for`: the condition stays for only a minute after the loss.
      - alert: CrdtcacheDroppedWrites
        expr: max by (job, instance) (crdtcache_condition{kind="dropped_writes"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has dropped writes of a follower"
          description: The follower was cut off from its replica, or a value was too large. `crdtcache status` says which.

      - alert: CrdtcacheMemory
        expr: max by (job, instance) (crdtcache_condition{kind="memory"}) > 0
        for: 180s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} exceeds max_bytes=, or loses more than cached values to keep it"
          description: Raise max_bytes=. `crdtcache status` says what has no room.

      - alert: CrdtcacheRefreshFailing
        expr: max by (job, instance) (crdtcache_condition{kind="refresh"}) > 0
        for: 360s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} serves stale results, because a cached function keeps failing"
          description: Repair the source of that function. `crdtcache status` names the function and its exception.

      # For each target that has shown a node within a day, whether its scrape fails or merely lacks the node.
      - alert: CrdtcacheMetricsDown
        expr: up and on (job, instance) last_over_time(crdtcache_info[1d]) unless on (job, instance) crdtcache_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} no longer shows the metrics of its cache, so no other alert can fire for it"
          description: Check that the service runs. `crdtcache status` on the host says if another program has the port.

      - alert: CrdtcacheNotReady
        expr: max by (job, instance) (crdtcache_ready) == 0
        for: 300s
        labels: {severity: warning}
        annotations:
          summary: "no node of {{ $labels.instance }} has the entries of its cluster"
          description: "`crdtcache status` says what it waits for."

      - alert: CrdtcacheCondition
        expr: max by (job, instance, kind) (crdtcache_condition{kind=~"seed|setup|clock|other"}) > 0
        for: 600s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a lasting problem of the kind {{ $labels.kind }}"
          description: "`crdtcache status` has it in words."
