<?xml version="1.0" encoding="UTF-8"?>
<!-- The jars of Kafka 1.1.1, the last release with the consumer that uses ZooKeeper. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>muster.conformance</groupId>
  <artifactId>kafka-1.1</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka_2.11</artifactId>
      <version>1.1.1</version>
    </dependency>
    <!-- Kafka's jars come without a logger. This one writes to standard error and needs no configuration file. -->
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-simple</artifactId>
      <version>1.7.25</version>
    </dependency>
  </dependencies>
  <build>
    <plugins>
      <plugin>
        <groupId>org.apache.maven.plugins</groupId>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.11.0</version>
      </plugin>
    </plugins>
  </build>
</project>
