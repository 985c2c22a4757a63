// Package mirror copies Kafka's topics into the registry, and answers for them when clients ask who
// leads them or want them changed.
//
// Every daemon mirrors, so a daemon that is cut off from Kafka holds up nothing. Each write is a
// compare-and-swap. Before a daemon hides, revives or deletes a topic, it reads the record and then
// asks all of Kafka's brokers. Old knowledge can therefore not remove a topic that exists.
//
// # Missing topics
//
//   - A topic is missing, as most brokers confirm. The topic is gone: clients do not see it. Its
//     offsets in the registry are deleted after 24 hours, unless the same id comes back.
//   - A topic is missing after an outage or a change of brokers. Kafka may be starting, so clients
//     wait: for 30 s, or up to 5 minutes while Kafka shows no topic at all.
//   - A topic has a new id. Its offsets stay if it has its old log. Otherwise they are set aside; see successor.go.
//   - The daemons' user may not see a topic. Clients get Kafka's error. Nothing is deleted.
//
// A change that cannot be made, or that the brokers do not confirm, is reported as package retrylog says.
//
// A topic that --kafka-topics no longer matches is gone too, but keeps its offsets. Topics without
// a log work as usual, and hide a topic of the same name in Kafka. Automatic creation needs both
// --auto-create-topics and Kafka's auto.create.topics.enable.
package mirror
