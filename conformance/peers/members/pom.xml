<?xml version="1.0" encoding="UTF-8"?>
<!-- The jars of Kafka Streams, for WordCount.java. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>muster.conformance</groupId>
  <artifactId>members</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-streams</artifactId>
      <version>4.4.0</version>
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
        <version>3.6.1</version>
        <!-- What dependency:copy fetches for the linter, which does not need the large jar of RocksDB. -->
        <configuration>
          <artifactItems>
            <artifactItem>
              <groupId>org.apache.kafka</groupId>
              <artifactId>kafka-clients</artifactId>
              <version>4.4.0</version>
            </artifactItem>
            <artifactItem>
              <groupId>org.apache.kafka</groupId>
              <artifactId>kafka-streams</artifactId>
              <version>4.4.0</version>
            </artifactItem>
          </artifactItems>
        </configuration>
      </plugin>
    </plugins>
  </build>
</project>
