# Alert rules for `tristream agent --metrics`. Give the agents a job whose name does not begin with "tristream", because
# alerts.yml takes the targets of such jobs for nodes.
groups:
  - name: tristream-agent
    rules:
      - alert: TristreamAgentDiscardsRejects
        expr: increase(tristream_agent_discarded_rejects_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has discarded rejected lines of {{ $labels.pattern }}"
          description: "Its file of rejects is full, or cannot be written. These lines are now only in the logs themselves."
          action: "Move the files of rejects out of the state directory, and correct the cause that they name."
      - alert: TristreamAgentLosesLines
        expr: increase(tristream_agent_lost_bytes_total[1h]) > 0 or increase(tristream_agent_missing_files_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Lines of {{ $labels.pattern }} on {{ $labels.instance }} may be lost"
          description: "A file was truncated, deleted or moved before the agent had read it."
          action: "Read the agent's log, which names the file."
