package apachekafka

import (
	"context"
	_ "embed"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
)

//go:embed TopicPolicy.java
var topicPolicy []byte

// addPolicy compiles the policy that enforces Config.TopicRules, and configures the brokers to use it. It returns their
// new class path.
func (k *Cluster) addPolicy(ctx context.Context, java, classpath string) (string, error) {
	source := filepath.Join(k.cfg.DataDir, "TopicPolicy.java")
	if err := os.WriteFile(source, topicPolicy, 0o600); err != nil {
		return "", err
	}
	// Debian's Java runtime has the compiler's module, but not the command javac.
	cmd := exec.CommandContext(ctx, java, "-XX:TieredStopAtLevel=1", "com.sun.tools.javac.Main", "-proc:none", "-cp", classpath, source)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("compile the topic policy, which may need a JDK: %w\n%s", err, tail(out, 20))
	}
	properties := map[string]string{
		"create.topic.policy.class.name": "TopicPolicy", "alter.config.policy.class.name": "TopicPolicy", "topic.rules": k.cfg.TopicRules,
	}
	maps.Copy(properties, k.cfg.Properties)
	k.cfg.Properties = properties
	return classpath + string(os.PathListSeparator) + k.cfg.DataDir, nil
}
