// The serializers of confluent-kafka-go. They derive the schema from the value.
package main

import (
	"errors"

	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/rest"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/avrov2"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/jsonschema"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/protobuf"
)

// Order gives the derived schemas their name.
type Order order

func confluentSerdes(client schemaregistry.Client, format string) (serde.Serializer, serde.Deserializer) {
	switch format {
	case "AVRO":
		return must(avrov2.NewSerializer(client, serde.ValueSerde, avrov2.NewSerializerConfig())),
			must(avrov2.NewDeserializer(client, serde.ValueSerde, avrov2.NewDeserializerConfig()))
	case "PROTOBUF":
		return must(protobuf.NewSerializer(client, serde.ValueSerde, protobuf.NewSerializerConfig())),
			must(protobuf.NewDeserializer(client, serde.ValueSerde, protobuf.NewDeserializerConfig()))
	}
	return must(jsonschema.NewSerializer(client, serde.ValueSerde, jsonschema.NewSerializerConfig())),
		must(jsonschema.NewDeserializer(client, serde.ValueSerde, jsonschema.NewDeserializerConfig()))
}

func confluent(given job) (result answer) {
	client := must(schemaregistry.NewClient(schemaregistry.NewConfig(given.URL)))
	writer, reader := confluentSerdes(client, given.Format)
	for _, value := range given.Values {
		var found order
		if given.Format == "PROTOBUF" {
			message := toMessage(found)
			check(reader.DeserializeInto(given.Topic, value, message))
			found = fromMessage(message)
		} else {
			check(reader.DeserializeInto(given.Topic, value, &found))
		}
		result.Orders = append(result.Orders, found)
	}
	if given.Values != nil {
		return result
	}
	var value any = (*Order)(&given.Order)
	if given.Format == "PROTOBUF" {
		value = toMessage(given.Order)
	}
	result.Value = must(writer.Serialize(given.Topic, value))
	incompatible := schemaregistry.SchemaInfo{Schema: given.Incompatible, SchemaType: given.Format}
	_, err := client.Register(given.Topic+"-value", incompatible, false)
	if refusal, is := errors.AsType[*rest.Error](err); is {
		result.Refusal = refusal.Code
	}
	return result
}
