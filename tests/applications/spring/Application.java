package example;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.cloud.consul.config.ConfigWatch.RefreshEventData;
import org.springframework.cloud.endpoint.event.RefreshEvent;
import org.springframework.context.event.EventListener;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.Order;
import org.springframework.core.env.Environment;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.RestController;

/** Registers itself through the starter, and shows the instances that it discovers and the settings that it reads. */
@SpringBootApplication
@RestController
public class Application {
    private final DiscoveryClient discovery;
    private final Environment environment;
    private final List<String> refreshes = new CopyOnWriteArrayList<>();

    Application(DiscoveryClient discovery, Environment environment) {
        this.discovery = discovery;
        this.environment = environment;
    }

    @GetMapping("/instances/{name}")
    List<String> instances(@PathVariable("name") String name) {
        return discovery.getInstances(name).stream().map(found -> found.getInstanceId() + " " + found.getUri()).toList();
    }

    @GetMapping("/settings")
    String settings() {
        return environment.resolvePlaceholders("${shop.colour:none} ${shop.size:none}");
    }

    /** Returns the folder that has caused each refresh so far. */
    @GetMapping("/refreshes")
    List<String> refreshes() {
        return refreshes;
    }

    @EventListener
    @Order(Ordered.HIGHEST_PRECEDENCE) // so that a refresh is recorded before its settings are visible
    void record(RefreshEvent refresh) {
        refreshes.add(((RefreshEventData) refresh.getEvent()).getContext());
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Application.class, arguments);
    }
}
