// Package kafkatest provides a broker for tests. It is embedded unless RKCY_TEST_KAFKA names a
// running broker, so the same tests run against both.
//
//	cfg := kafkatest.Config(t)
//	topic := kafkatest.Name(t, "orders") // no other test uses it
//	admin, err := kafka.NewAdmin(cfg)
package kafkatest
