# A schema registry, transactions and limits.
name: masked-orders
delivery: exactly_once
kafka:
  local:
    brokers: 127.0.0.1:9092
    tls: {}
    sasl: {mechanism: OAUTHBEARER, token_url: "https://login.invalid/token", client_id: app, client_secret_file: secret.txt, scope: kafka}
registries:
  main: {url: "https://registry.invalid", username: app, password_file: secret.txt, on_outage: wait}
source: {topic: orders, decode: [key, value], registry: main, on_data_loss: halt}
destinations:
  - topic: masked-orders
    set: {card: "mask(value.card, 4)"}
    encode: {key: {as_source: true}, value: {subject: masked-orders-value, version: 3}}
limits: {cost: 100000, size: 4MiB}
