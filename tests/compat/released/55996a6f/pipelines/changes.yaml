# Change streams, split records and secret headers.
name: customers
kafka:
  local: {brokers: "127.0.0.1:9092"}
source: {topic: shop.public.customers, on_data_loss: warn}
destinations:
  - cache: customers
    key: from_json(key).payload.id
    value: value.payload.after
    null_value: tombstone
  - stream: order-lines
    split: value.lines
    filter: item.quantity > 0
    set: {order: value.id}
    key: item.sku
  - url: https://billing.invalid/hooks
    secret_file: secret.txt
    secret_headers:
      authorization: {file: secret.txt, prefix: "Bearer "}
