package workload

// Copies is a store of durable copies.
//
// Deprecated: Config.Copies takes a function, such as [Registers.Do].
type Copies interface {
	Do(c Command) (Answer, error)
}
