package api

// A KafkaProducer writes records to Kafka.
type KafkaProducer interface{}
