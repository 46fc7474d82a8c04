# Prometheus alerts on the metrics of the HTTP front end. Each description ends with the remedy.
#
#   rule_files: [alerts.yml]
#
# docs/guides/troubleshooting.md has the cure for each. `promtool check rules alerts.yml` checks changes.
groups:
  - name: dkvs
    rules:
      - alert: DkvsNoMetrics
        expr: absent(dkvs_build_info)
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "Prometheus gets no metrics of DKVS"
          description: >-
            All servers are down, or Prometheus does not reach their HTTP ports. No other alert can fire meanwhile.
            Look at the page "Targets" of Prometheus, and start the servers again.

      - alert: DkvsServerDown
        expr: max by (peer) (dkvs_peer_up) == 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.peer }} is down"
          description: >-
            No other server has reached {{ $labels.peer }} for 5 minutes. The others keep hints for it.
            Look at its log, and start it again.

      - alert: DkvsPeerUnreachable
        expr: dkvs_peer_up == 0 and on (peer) (max by (peer) (dkvs_peer_up) == 1)
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.server }} cannot reach {{ $labels.peer }}"
          description: >-
            Other servers reach {{ $labels.peer }}, but {{ $labels.server }} has not for 5 minutes.
            Check the network between the two, for UDP and for TCP.

      - alert: DkvsServerHangs
        expr: >-
          (dkvs_server_answers == 0 or dkvs_commit_age_seconds > 10)
          unless on (instance, server) dkvs_health{state="left"} == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.server }} does not answer"
          description: >-
            The process of {{ $labels.server }} runs, but the server does not answer, or its disk does not.
            Check the disk, then restart the server.

      # The state store_failed. The other states without writes have alerts of their own.
      - alert: DkvsTakesNoWrites
        expr: >-
          dkvs_takes_writes == 0 unless on (instance, server)
          dkvs_health{state=~"disk_full|disk_hangs|empty_disk|left|older_copy|other_cluster|other_disk"} == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.server }} takes no writes"
          description: >-
            A write to the disk of {{ $labels.server }} has failed. Its log has the reason.
            Check the disk, then restart the server.

      - alert: DkvsWrongDisk
        expr: dkvs_health{state=~"older_copy|other_disk"} == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.server }} serves nobody: {{ $labels.state }}"
          description: >-
            The data of {{ $labels.server }} is not what the cluster knows, and deleted values could return from it.
            Start the server on the right data directory, or on an empty one.

      - alert: DkvsOtherCluster
        expr: dkvs_health{state="other_cluster"} == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.server }} has the data of another cluster, and serves nobody"
          description: >-
            Two clusters use the same server names. Delete nothing. Move the data directory of {{ $labels.server }}
            aside and start it on an empty one, or stop the other cluster and restart it.

      - alert: DkvsEmptyDiskWaits
        expr: dkvs_health{state="empty_disk"} == 1
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.server }} has an empty disk, and serves nobody"
          description: >-
            It takes its place when all other servers are up and no other disk is being replaced.
            Start the others. If it stays so, dkvs-client cluster status names the command.

      - alert: DkvsNoVote
        expr: dkvs_health{state="no_vote"} == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.server }} does not vote on registers"
          description: >-
            Its disk is an older copy or has lost votes, so its registers survive one failure less.
            Start it on an empty data directory. If this hits a majority, use dkvs-client cluster recover --registers.

      - alert: DkvsAtRisk
        expr: dkvs_health{state="at_risk"} == 1
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.server }} would take data with it if its machine were lost"
          description: >-
            Its machine holds most copies of some keys. dkvs-client status names the commands that spread them.

      - alert: DkvsVoteWithheld
        expr: dkvs_health{state="vote_withheld"} == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.server }} withholds its vote on registers"
          description: >-
            Too few servers have confirmed that its disk has all its votes. Start those that dkvs-client status names.

      - alert: DkvsServerHasLeft
        expr: dkvs_health{state="left"} == 1
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.server }} has left the cluster, and still runs"
          description: It serves nobody. Stop it.

      - alert: DkvsTcpBlocked
        expr: dkvs_health{state="tcp_blocked"} == 1
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.server }} cannot reach all servers by TCP"
          description: >-
            Long values do not reach the servers that dkvs-client status names.
            Open the servers' ports for TCP as well as UDP.

      - alert: DkvsCertificateExpired
        expr: dkvs_health{state="cert_expired"} == 1
        labels: { severity: page }
        annotations:
          summary: "The certificate of {{ $labels.server }} has expired"
          description: Redis and HTTP clients reject it. Renew the certificate, and send the server SIGHUP.

      - alert: DkvsCertificateExpiring
        expr: dkvs_health{state="cert_expiring"} == 1
        labels: { severity: ticket }
        annotations:
          summary: "The certificate of {{ $labels.server }} expires within 14 days"
          description: Renew the certificate, and send the server SIGHUP.

      - alert: DkvsLongStep
        expr: max by (instance, db, script) (dkvs_redis_long_step_seconds) >= 60
        labels: { severity: page }
        annotations:
          summary: "A script or transaction at {{ $labels.instance }} has held up Redis database {{ $labels.db }} for a minute"
          description: >-
            Other commands on its key or bundle wait, at all servers. If it is a script, its SHA-1 is
            '{{ $labels.script }}', and SCRIPT KILL at any server ends it without an effect.

      # Larger samples are whole bundles, which have the next alert.
      - alert: DkvsKeyNearlyFull
        expr: max by (db) (dkvs_collection_largest_bytes{db!=""} < 2 * 1024 * 1024 * 1024)
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "A collection in database {{ $labels.db }} has three quarters of its 1 GiB"
          description: >-
            Its owners have the health key_nearly_full, and dkvs-client status names it.
            At the limit it takes no more elements, and a job queue may lose
            jobs. Remove elements, or spread them over several keys.

      - alert: DkvsBundleNearlyFull
        expr: max by (db) (dkvs_bundle_bytes) >= 24 * 1024 * 1024 * 1024
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The bundle of Redis database {{ $labels.db }} has three quarters of its 32 GiB"
          description: >-
            From 30 GiB on it refuses new work with OOM. 'dkvs-client largest --db {{ $labels.db }}' shows the keys and
            prefixes that fill it, such as a queue's finished jobs or its stream of events. Delete or trim them, or
            move a program to another Redis database.

      - alert: DkvsCacheCannotEvict
        expr: dkvs_eviction_stuck == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Values without a TTL exceed the budget of the caches on {{ $labels.server }}"
          description: >-
            They stay, and each value with a TTL is evicted at once. Give them a TTL, delete them, or raise
            evict_above_bytes. Registers also stay while they lack a majority.

      - alert: DkvsClockOff
        expr: dkvs_health{state="clock_off"} == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The clock of {{ $labels.server }} is off"
          description: >-
            It differs from those of the other servers by more than 500 ms. Registers use their time meanwhile, but a
            second wrong clock could end locks early. Synchronize it, as by NTP.

      - alert: DkvsDatacenterLags
        expr: max by (datacenter) (dkvs_datacenter_lag_seconds) > 60
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "The datacenter {{ $labels.datacenter }} is {{ $value | humanizeDuration }} behind"
          description: >-
            It may lack writes of that age, which would be lost with the datacenter that made them. Check the link
            to {{ $labels.datacenter }}, and its servers. dkvs-client status shows who is behind whom.

      - alert: DkvsHintsGrow
        expr: min_over_time(dkvs_hint_bytes[1h]) > 0 and delta(dkvs_hint_bytes[1h]) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.server }} keeps more and more hints for {{ $labels.peer }}"
          description: >-
            The writes that {{ $labels.peer }} has missed have grown for an hour. At hint_bytes_max, anti-entropy
            takes over, which is slower. Start {{ $labels.peer }} again, or check the network between the two.

      - alert: DkvsCopiesDiffer
        expr: >-
          dkvs_agreed_age_seconds > on (instance, server) group_left () (2 * dkvs_converges_seconds)
          and dkvs_peer_up == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.server }} and {{ $labels.peer }} do not converge"
          description: >-
            Anti-entropy has not found the two servers equal for twice the time that it should take.
            Speed it up: add CPUs if the servers are busy, or raise repair_bytes_per_s_max if you have lowered it.

      # The second term notices a disk that something else fills.
      - alert: DkvsDiskNearlyFull
        expr: >-
          dkvs_disk_free_bytes >= dkvs_disk_free_bytes_min and (
          dkvs_disk_free_bytes - dkvs_disk_free_bytes_min < dkvs_disk_bytes / 3
          or dkvs_disk_free_bytes < 4 * dkvs_disk_free_bytes_min and
          predict_linear(dkvs_disk_free_bytes[1h], 6 * 3600) < dkvs_disk_free_bytes_min)
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The disk of {{ $labels.server }} is nearly full"
          description: >-
            {{ $value | humanize1024 }}B are free. Its data has three quarters of the space that it can get, or the rest
            is shrinking fast. Grow the disk, or delete keys, before {{ $labels.server }} refuses puts.

      - alert: DkvsDiskFull
        expr: dkvs_disk_free_bytes < dkvs_disk_free_bytes_min
        labels: { severity: page }
        annotations:
          summary: "The disk of {{ $labels.server }} is full"
          description: >-
            Only {{ $value | humanize1024 }}B are free, less than disk_free_bytes_min. So {{ $labels.server }} refuses
            puts. Delete other files on its disk, or move its data directory to a larger one.

      # The kernel kills a process at its limit without warning, so this does not wait.
      - alert: DkvsMemoryNearlyFull
        expr: process_resident_memory_bytes / ignoring (source) dkvs_memory_limit_bytes > 0.9
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is about to run out of memory"
          description: >-
            The process uses {{ $value | humanizePercentage }} of its memory, and may soon be killed. Give it more, or
            remove table_bytes_max and the other settings of memory, so that they follow its limit.

      - alert: DkvsRequestsFail
        expr: >-
          sum by (door) (rate(dkvs_requests_total{outcome=~"unknown|unavailable"}[5m]))
          > 0.01 * sum by (door) (rate(dkvs_requests_total[5m]))
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "Over 1% of the requests fail at the front end {{ $labels.door }}"
          description: >-
            Too few servers answer in time, so reads fail, and the outcome of writes is unknown.
            Start the servers that are down. If all are up, they are overloaded: add servers.

      - alert: DkvsRegisterCommandsFail
        expr: >-
          sum by (server) (rate(dkvs_register_commands_total{outcome="unknown"}[5m]))
          > 0.01 * sum by (server) (rate(dkvs_register_commands_total[5m]))
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "Over 1% of the commands on registers have an unknown outcome at {{ $labels.server }}"
          description: >-
            No majority of the owners votes in time. dkvs-client status shows who votes.
            Start the servers that are down. If all vote, they are overloaded: add servers.

      # The second term catches a command's first refusal, before which it has no sample.
      - alert: DkvsRedisCommandsRefused
        expr: >-
          sum by (command, reason) (increase(dkvs_redis_refused_commands_total[1h]) > 0
          or (dkvs_redis_refused_commands_total unless dkvs_redis_refused_commands_total offset 1h))
        labels: { severity: ticket }
        annotations:
          summary: "The Redis front end refuses {{ $labels.command }}"
          description: >-
            Redis would have done the command. Many libraries hide the error, so a lock, a queue or a cache may not
            work. dkvs-client status names the reason and the cure.

      - alert: DkvsDamagedRecords
        expr: min_over_time(dkvs_damaged_records[1h]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.server }} cannot repair {{ $value }} record(s)"
          description: >-
            Records on the disk of {{ $labels.server }} are corrupt, and the other owners have not repaired them for
            an hour. Start the other owners, and replace the disk if more records become corrupt.
