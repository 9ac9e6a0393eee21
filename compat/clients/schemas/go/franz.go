// franz-go's sr frames payloads, and leaves their encoding to other libraries.
package main

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/hamba/avro/v2"
	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/proto"
)

// franzSerde knows one id, with the schema that the registry has for it.
func franzSerde(client *sr.Client, id int) *sr.Serde {
	schema := must(client.SchemaByID(context.Background(), id))
	options := []sr.EncodingOpt{sr.EncodeFn(json.Marshal), sr.DecodeFn(json.Unmarshal)}
	switch schema.Type {
	case sr.TypeAvro:
		parsed := must(avro.Parse(schema.Schema))
		options = []sr.EncodingOpt{
			sr.EncodeFn(func(from any) ([]byte, error) { return avro.Marshal(parsed, from) }),
			sr.DecodeFn(func(from []byte, to any) error { return avro.Unmarshal(parsed, from, to) }),
		}
	case sr.TypeProtobuf:
		options = []sr.EncodingOpt{
			sr.Index(0),
			sr.EncodeFn(func(from any) ([]byte, error) { return proto.Marshal(toMessage(from.(order))) }),
			sr.DecodeFn(func(from []byte, to any) error {
				message := toMessage(order{})
				err := proto.Unmarshal(from, message)
				*to.(*order) = fromMessage(message)
				return err
			}),
		}
	}
	var serde sr.Serde
	serde.Register(id, order{}, options...)
	return &serde
}

func franz(given job) (result answer) {
	ctx, client, subject := context.Background(), must(sr.NewClient(sr.URLs(given.URL))), given.Topic+"-value"
	for _, value := range given.Values {
		id, _, err := new(sr.ConfluentHeader).DecodeID(value)
		check(err)
		var found order
		check(franzSerde(client, id).Decode(value, &found))
		result.Orders = append(result.Orders, found)
	}
	if given.Values != nil {
		return result
	}
	schema := sr.Schema{Schema: given.Schema}
	check(schema.Type.UnmarshalText([]byte(given.Format)))
	made := must(client.CreateSchema(ctx, subject, schema))
	if must(client.LookupSchema(ctx, subject, schema)).ID != made.ID || len(must(client.Schemas(ctx, subject))) != made.Version {
		panic("the subject does not have the registered version")
	}
	result.Value = must(franzSerde(client, made.ID).Encode(given.Order))
	schema.Schema = given.Incompatible
	if must(client.CheckCompatibility(ctx, subject, -1, schema)).Is {
		panic("the incompatible schema counts as compatible")
	}
	_, err := client.CreateSchema(ctx, subject, schema)
	if refusal, is := errors.AsType[*sr.ResponseError](err); is {
		result.Refusal = refusal.ErrorCode
	}
	return result
}
