# When a person should look. A peer that has finished (panmesh_done) is not stuck, and not alone.
groups:
  - name: panmesh
    rules:
      - alert: PanmeshProcessDown
        expr: up{job=~"panmesh.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not scraped"
          description: "The process has ended, or its --metrics address cannot be reached."
      - alert: PanmeshLoopBlocked
        expr: panmesh_live == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the event loop of {{ $labels.instance }} does not answer"
          description: "Others will take its peers for dead. Its log says what it does."
      - alert: PanmeshLoopLate
        expr: panmesh:loop_lag:p99 > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "event loops of {{ $labels.job }} are {{ $value | humanizeDuration }} late"
          description: "The machine is too small for its peers, or its disk too slow."
      - alert: PanmeshPeerStuck
        expr: changes(panmesh_round[15m]) == 0 and panmesh_done == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "peer {{ $labels.peer }} has finished no round for 15 minutes"
          description: "peer status says whom it waits for; its log says why."
      - alert: PanmeshPeerBehind
        expr: (max by (job) (panmesh_round) - on (job) group_right () panmesh_round) > 10 and panmesh_done == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "peer {{ $labels.peer }} is {{ $value }} rounds behind"
          description: "It is slow, or came back late; it catches up by itself if it can."
      - alert: PanmeshPeerAlone
        expr: panmesh_ready == 0 and panmesh_done == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "peer {{ $labels.peer }} has found no other peer"
          description: "Wrong --bootstrap or --peer addresses, a firewall, or another plan."
      - alert: PanmeshPeersLost
        expr: panmesh_peers_known < 0.5 * max_over_time(panmesh_peers_known[1h]) and panmesh_done == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "peer {{ $labels.peer }} sees {{ $value }} others, half of those of the last hour"
          description: "Many have died, or the network is parted."
      - alert: PanmeshPeersLeftOut
        expr: panmesh_peers_left_out > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "peer {{ $labels.peer }} leaves {{ $value }} others out, because of offences"
          description: "They send what no honest peer does: docs/reference/security.md."
      - alert: PanmeshFaults
        expr: panmesh:faults:rate5m > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.kind }}: {{ $value | humanize }} faults a second"
          description: "The logs name each sender once."
      - alert: PanmeshAccuracyFell
        expr: max_over_time(panmesh_accuracy[1h]) - panmesh_accuracy > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the accuracy of peer {{ $labels.peer }} fell by {{ $value | humanizePercentage }}"
          description: "Its data have changed, or it averages with strangers: look at its bag."
