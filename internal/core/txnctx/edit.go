package txnctx

// CommandEdit is the built-in command with which Edit begins: a read that takes the exclusive lock, and that the write
// rule treats as a write.
const CommandEdit = "rkcy.edit"
