<!-- The Cassandra server. .ci/setup copies this artifact and its dependencies. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>galoo</groupId>
  <artifactId>cassandra</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.cassandra</groupId>
      <artifactId>cassandra-all</artifactId>
      <version>5.0.9</version>
    </dependency>
  </dependencies>
</project>
