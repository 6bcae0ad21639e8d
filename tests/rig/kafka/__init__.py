"""Single Kafka requests, the Java tools of Kafka, and Apache Kafka itself."""
