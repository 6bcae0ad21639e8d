# Streams as the source, and the smallest numbers.
name: s
delivery: effectively_once
source: {streams: [orders, refunds], group: copies, start: earliest, session_timeout: "30"}
destinations:
  - {stream: all, partition: key}
  - {cache: latest, ttl: 1ms}
dead_letters: {stream: failed, max_per_minute: 1}
retry: {attempts: 1, backoff: 1ms, backoff_max: 1ms, multiplier: 1, jitter: 0}
max_in_flight: 1
commit_interval: 1ms
drain_timeout: 1ms
admin: {listen: "[::1]:9464"}
