"""Our Avro code beside Apache Avro's."""
