<?xml version="1.0" encoding="UTF-8"?>
<!-- The jars of a Kafka 2.x with its ZooKeeper. -Dkafka=VERSION names the version. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>muster.conformance</groupId>
  <artifactId>kafka-2</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka_2.13</artifactId>
      <version>${kafka}</version>
    </dependency>
    <!-- Kafka's jars come without a logger. This one writes to standard error and needs no configuration file. -->
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-simple</artifactId>
      <version>1.7.36</version>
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
