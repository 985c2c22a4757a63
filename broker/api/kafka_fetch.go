package api

// A KafkaFetcher reads records from Kafka.
type KafkaFetcher interface{}
