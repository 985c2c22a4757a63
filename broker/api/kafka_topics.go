package api

// A KafkaTopics answers for Kafka's topics.
type KafkaTopics interface{}
