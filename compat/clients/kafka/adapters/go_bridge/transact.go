package bridge

// Transacting is a Client that has transactions.
type Transacting interface {
	// OpenTransactional opens a producer with this transactional id. Unless group is empty, it consumes source.
	OpenTransactional(name, group, source string) (Transactional, error)
}

// Transactional is a producer with a transactional id.
type Transactional interface {
	Begin() error
	// SendTo writes to partition 0 and returns once all are acknowledged.
	SendTo(topic string, records []Record) error
	// Consume reads records in its group, and adds the offset after them to the transaction.
	Consume(count int) ([]Record, error)
	End(commit bool) error
	Close() error
}

func (s *server) openTransactional(call *Call) (int, error) {
	client, ok := s.client.(Transacting)
	if !ok {
		return 0, &CodedError{"NO_SUCH_OP", call.Op}
	}
	producer, err := client.OpenTransactional(call.Name, call.Group, call.Topic)
	if err != nil {
		return 0, err
	}
	number := s.number()
	s.open.Lock()
	defer s.open.Unlock()
	s.transactional[number] = producer
	return number, nil
}

func (s *server) transact(call *Call) (any, error) {
	producer, err := held(s, s.transactional, call.Producer)
	if err != nil {
		return nil, err
	}
	switch call.Op {
	case "txn_begin":
		return nil, producer.Begin()
	case "txn_send":
		return nil, producer.SendTo(call.Topic, call.Records)
	case "txn_consume":
		return producer.Consume(call.Count)
	case "txn_end":
		return nil, producer.End(call.Commit)
	}
	return nil, producer.Close()
}
