package example;

import java.util.List;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.RestController;

/** Registers itself through the starter, and shows the instances that it discovers. */
@SpringBootApplication
@RestController
public class Application {
    private final DiscoveryClient discovery;

    Application(DiscoveryClient discovery) {
        this.discovery = discovery;
    }

    @GetMapping("/instances/{name}")
    List<String> instances(@PathVariable("name") String name) {
        return discovery.getInstances(name).stream().map(found -> found.getInstanceId() + " " + found.getUri()).toList();
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Application.class, arguments);
    }
}
