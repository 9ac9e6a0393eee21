// The Protobuf message of an order, without generated code.
package main

import (
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
)

const orderFile = `name: "order.proto" package: "shop" syntax: "proto3"
	message_type { name: "Order"
		field { name: "a" number: 1 label: LABEL_OPTIONAL type: TYPE_INT32 }
		field { name: "note" number: 2 label: LABEL_OPTIONAL type: TYPE_STRING } }`

func toMessage(from order) proto.Message {
	var file descriptorpb.FileDescriptorProto
	check(prototext.Unmarshal([]byte(orderFile), &file))
	message := dynamicpb.NewMessage(must(protodesc.NewFile(&file, nil)).Messages().Get(0))
	fields := message.Descriptor().Fields()
	message.Set(fields.Get(0), protoreflect.ValueOfInt32(from.A))
	message.Set(fields.Get(1), protoreflect.ValueOfString(from.Note))
	return message
}

func fromMessage(from proto.Message) order {
	message := from.ProtoReflect()
	fields := message.Descriptor().Fields()
	return order{int32(message.Get(fields.Get(0)).Int()), message.Get(fields.Get(1)).String()}
}
