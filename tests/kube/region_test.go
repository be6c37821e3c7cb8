package kube_test

import (
	"context"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// regionThatIsDownFailsOnlyItsWrites: while one namespace's config maps lie in a region without a leader, no other request fails,
// also in the same partition. A change of one of them is refused, and has not happened when the region is back.
func regionThatIsDownFailsOnlyItsWrites(s *suite) {
	if !s.Store.TakesFaults() {
		s.Skip("this suite reaches a real TiKV directly, not through the server that injects faults")
	}
	ns := s.namespace("region-down")
	s.kubectl("", "create", "configmap", "colors", "--from-literal=old=red", "--namespace="+ns)
	add := func(ctx context.Context, name string) (*corev1.ConfigMap, error) {
		patch := fmt.Appendf(nil, `{"data":{%q:"blue"}}`, name)
		return s.Client.CoreV1().ConfigMaps(ns).Patch(ctx, "colors", types.MergePatchType, patch, metav1.PatchOptions{})
	}
	takeDown := func() {
		s.must(s.Store.TakeRegionDown(s.Context(), "/registry/configmaps/"+ns+"/", "/registry/configmaps/"+ns+"0"))
		if _, err := add(s.Context(), "refused"); err == nil || !strings.Contains(err.Error(), "etcdserver: unhealthy cluster") {
			s.Errorf("a change in the region that is down: %v", err)
		}
	}
	mend := func() {
		s.must(s.Store.MendRegions(s.Context()))
		var colors *corev1.ConfigMap
		s.eventually("the region takes a change again", func(ctx context.Context) (err error) {
			colors, err = add(ctx, "new")
			return err
		})
		s.must(equal("what it holds", fmt.Sprint(colors.Data), "map[new:blue old:red]"))
	}
	failed := s.disturbUnderLoad("region-up", rollingWriters, takeDown, mend)
	if len(failed) != 1 || !strings.Contains(failed[0], `verb="PATCH"`) {
		s.Errorf("kube-apiserver has failed requests of these kinds: %q", failed)
	}
}
