// Checks with Porcupine that a history of cache and counter operations is linearizable, and that each client's
// overlapping calls on a key took effect in the order in which it made them.
// It reads a JSON array from standard input, and exits with 1 on a violation and with 2 when it cannot tell.
package main

import (
	"encoding/json"
	"fmt"
	"math"
	"os"
	"sort"
	"time"

	"github.com/anishathalye/porcupine"
)

type operation struct {
	Key      string
	Kind     string // get, put, add, delete (which returns the old value) or swap
	Argument int64
	Expected int64  // a swap writes only if the key holds this; its result is 1 if it did, and otherwise 0
	Result   *int64 // nil when the outcome is unknown
	Start    int64
	End      int64
	Client   int   // from 1 to maxClients, if the call is ordered with the same client's other calls
	Order    int64 // rises with each call of the client, from 1
	previous int64 // the Order of the client's last call before this one on the key that has a result
}

const maxClients = 8

type state struct {
	value int64
	// The Order of each client's last call that took effect.
	last [maxClients + 1]int64
}

// apply returns whether the operation's result fits the value, and the value after it.
func apply(value int64, op operation) (bool, int64) {
	switch op.Kind {
	case "put":
		return true, op.Argument
	case "delete":
		return op.Result == nil || *op.Result == value, 0
	case "swap":
		if value == op.Expected {
			return op.Result == nil || *op.Result == 1, op.Argument
		}
		return op.Result == nil || *op.Result == 0, value
	case "add":
		value += op.Argument
	}
	return op.Result == nil || *op.Result == value, value
}

var model = porcupine.Model{
	Init: func() any { return state{} },
	Step: func(before, input, _ any) (bool, any) {
		now, op := before.(state), input.(operation)
		if op.Client != 0 {
			if op.Order < now.last[op.Client] {
				// A later call has taken effect, so this one never may.
				return op.Result == nil, now
			}
			if now.last[op.Client] < op.previous {
				return false, now
			}
			now.last[op.Client] = op.Order
		}
		fits, value := apply(now.value, op)
		now.value = value
		return fits, now
	},
}

func main() {
	var history []operation
	if err := json.NewDecoder(os.Stdin).Decode(&history); err != nil {
		fmt.Println("cannot read the history:", err)
		os.Exit(2)
	}
	byKey := map[string][]porcupine.Operation{}
	type caller struct {
		key    string
		client int
	}
	previous := map[caller]int64{}
	sort.SliceStable(history, func(a, b int) bool { return history[a].Order < history[b].Order })
	for _, op := range history {
		op.previous = previous[caller{op.Key, op.Client}]
		if op.Result == nil {
			// It may take effect at any time before its client's next call does, or never.
			op.End = math.MaxInt64
		} else {
			previous[caller{op.Key, op.Client}] = op.Order
		}
		byKey[op.Key] = append(byKey[op.Key], porcupine.Operation{Input: op, Call: op.Start, Return: op.End})
	}
	for key, operations := range byKey {
		switch porcupine.CheckOperationsTimeout(model, operations, 5*time.Minute) {
		case porcupine.Illegal:
			fmt.Println("not linearizable:", key)
			os.Exit(1)
		case porcupine.Unknown:
			fmt.Println("the check timed out:", key)
			os.Exit(2)
		}
	}
}
