package tally

import (
	"io"
	"math"
	"testing"
	"testing/synctest"
	"time"
)

func TestAWindowHasWhatWasMetSinceTheOneBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var seen Tally
		for _, took := range []time.Duration{3, 1, 2} {
			seen.Took(time.Now().Add(-took * time.Second))
		}
		if !seen.Failed(io.EOF) || seen.Failed(nil) || seen.LastFailure() != io.EOF {
			t.Fatal("only an error is a failure")
		}
		if w := seen.Take(); w.Millis(0) != 1000 || w.Millis(0.5) != 2000 || w.Millis(1) != 3000 || w.Failures != 1 {
			t.Fatal(w)
		}
		if w := seen.Take(); !math.IsNaN(w.Millis(0.5)) || w.Failures != 0 || w.LastFailure != nil {
			t.Fatal(w)
		}
	})
}
