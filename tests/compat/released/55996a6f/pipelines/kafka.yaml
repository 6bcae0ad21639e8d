# Topics as the source, every kind of destination, and the largest numbers.
name: Every-key_1.0
delivery: at_least_once
kafka:
  plain:
    brokers: 127.0.0.1:9092,127.0.0.1:9093
    tls: {}
    sasl: {mechanism: PLAIN, username: app, password_file: secret.txt}
    properties: {compression.type: lz4, linger.ms: "5"}
  mutual:
    brokers: 127.0.0.1:9094
    tls: {ca_file: ca.pem, cert_file: client.pem, key_file: client.key, key_password_file: secret.txt}
    sasl: {mechanism: SCRAM-SHA-256, username: app, password_file: secret.txt}
  unencrypted:
    brokers: 127.0.0.1:9095
    sasl: {mechanism: SCRAM-SHA-512, username: app, password_file: secret.txt}
felix: {context: production, namespace: shop, status_cache: status}
source: {topics: [orders, ^events-.*], cluster: plain, group: mirrors, start: latest, session_timeout: 1h30m}
destinations:
  - {topic: "copy.{topic}", cluster: mutual, create: true, partition: preserve, on_error: dead_letter, tombstones: pass}
  - {topic: keyed, cluster: unencrypted, create: false, partition: key, on_error: halt, tombstones: drop}
  - {stream: orders, partition: preserve, on_error: skip}
  - {cache: latest, ttl: 366d, concurrency: 1024}
  - {counter: totals, concurrency: 1}
  - {name: local, url: "http://127.0.0.1:8080/hook", secret_file: secret.txt, allow_private: true, concurrency: 8}
  - {name: public, url: "https://hooks.invalid/orders", allow_private: false}
  - {file: out.ndjson, format: records}
  - {file: "-", format: lines}
dead_letters: {topic: failed, cluster: mutual, create: true, header_prefix: dead-, max_per_minute: 1000000000}
retry: {attempts: 10000, backoff: 1.5 s, backoff_max: 1y, multiplier: 100, jitter: 1}
max_in_flight: 1000000
commit_interval: 1w
drain_timeout: 7days
admin: {listen: "0.0.0.0:9464", token_file: secret.txt}
