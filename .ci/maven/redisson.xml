<!-- Redisson, for the tests of Redis libraries. .ci/setup copies this artifact and its dependencies. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>galoo</groupId>
  <artifactId>redisson</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.redisson</groupId>
      <artifactId>redisson</artifactId>
      <version>4.9.0</version>
    </dependency>
  </dependencies>
</project>
