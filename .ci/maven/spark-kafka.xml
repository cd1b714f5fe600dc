<!-- Spark's Kafka source. Its version must match pyspark in .ci/requirements/full.txt. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>galoo</groupId>
  <artifactId>spark-kafka</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.spark</groupId>
      <artifactId>spark-sql-kafka-0-10_2.13</artifactId>
      <version>4.1.4</version>
      <exclusions>
        <!-- pyspark includes Hadoop. -->
        <exclusion>
          <groupId>org.apache.hadoop</groupId>
          <artifactId>*</artifactId>
        </exclusion>
      </exclusions>
    </dependency>
  </dependencies>
</project>
