package api

// A KafkaHolds holds groups in Kafka.
type KafkaHolds interface{}
