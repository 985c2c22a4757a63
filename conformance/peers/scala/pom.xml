<?xml version="1.0" encoding="UTF-8"?>
<!-- The jars of a release with the consumer that uses ZooKeeper. The properties scala and kafka choose it. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>muster.conformance</groupId>
  <artifactId>scala</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <!-- Older releases name a version whose own dependencies are not published. -->
    <dependency>
      <groupId>log4j</groupId>
      <artifactId>log4j</artifactId>
      <version>1.2.17</version>
    </dependency>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka_${scala}</artifactId>
      <version>${kafka}</version>
    </dependency>
  </dependencies>
  <build>
    <plugins>
      <plugin>
        <groupId>org.apache.maven.plugins</groupId>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.6.1</version>
      </plugin>
    </plugins>
  </build>
</project>
